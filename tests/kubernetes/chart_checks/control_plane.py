"""Kubernetes' own control plane. It listens on loopback only, and has no address of anything else."""

import json
import secrets
import socket
import ssl
from http.client import HTTPSConnection

from .workspace import Json, Workspace, expect, until

HOST = "127.0.0.1"
CONTROLLERS = [
    "deployment",
    "replicaset",
    "disruption",
    "endpointslice",
    "garbage-collector",
    "job",
    "persistentvolume-binder",
    "persistentvolumeclaim-protection",
    "root-ca-certificate-publisher",
    "serviceaccount",
    "statefulset",
]


def free_ports(count: int) -> list[int]:
    sockets = [socket.create_server((HOST, 0)) for _ in range(count)]
    ports = [bound.getsockname()[1] for bound in sockets]
    for bound in sockets:
        bound.close()
    return ports


class ControlPlane:
    """Starts etcd and the API server, and writes the workspace's kubeconfig."""

    def __init__(self, workspace: Workspace) -> None:
        self._workspace = workspace
        self._token = secrets.token_hex()
        folder = workspace.folder
        self._certificate, key = folder / "api.crt", folder / "api.key"
        create = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        create += ["-subj", "/CN=api", "-addext", f"subjectAltName=IP:{HOST}"]
        workspace.run([*create, "-keyout", str(key), "-out", str(self._certificate)])
        self._tls = ssl.create_default_context(cafile=self._certificate)
        (folder / "tokens").write_text(f"{self._token},admin,admin,system:masters\n")

        self.port, *etcd_ports = free_ports(3)
        clients, peers = (f"http://{HOST}:{port}" for port in etcd_ports)
        etcd = [
            "etcd",
            f"--data-dir={folder}/etcd",
            f"--listen-client-urls={clients}",
            f"--advertise-client-urls={clients}",
            f"--listen-peer-urls={peers}",
            f"--initial-advertise-peer-urls={peers}",
            f"--initial-cluster=default={peers}",
        ]
        api_server = [
            "kube-apiserver",
            f"--etcd-servers={clients}",
            f"--bind-address={HOST}",
            f"--advertise-address={HOST}",
            f"--secure-port={self.port}",
            # The reconciler refuses a loopback address.
            "--endpoint-reconciler-type=none",
            f"--tls-cert-file={self._certificate}",
            f"--tls-private-key-file={key}",
            f"--token-auth-file={folder}/tokens",
            "--authorization-mode=RBAC",
            "--service-account-issuer=flowstone-checks",
            f"--service-account-key-file={self._certificate}",
            f"--service-account-signing-key-file={key}",
            "--service-cluster-ip-range=198.51.100.0/24",
            # No node controller runs, which would remove the taint of a new node.
            "--disable-admission-plugins=TaintNodesByCondition",
        ]
        self._servers = [workspace.start(command[0], command) for command in (etcd, api_server)]
        cluster = {"server": f"https://{HOST}:{self.port}", "certificate-authority": str(self._certificate)}
        config = {
            "clusters": [{"name": "checks", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self._token}}],
            "contexts": [{"name": "checks", "context": {"cluster": "checks", "user": "admin"}}],
            "current-context": "checks",
        }
        workspace.kubeconfig.touch(0o600)
        workspace.kubeconfig.write_text(json.dumps(config))
        until("the API server", self._is_ready)

    def _is_ready(self) -> bool:
        expect(all(server.poll() is None for server in self._servers), "etcd or the API server has ended")
        try:
            return self.request("GET", "/readyz")[0] == 200
        except OSError:
            return False

    def start_controllers(self) -> None:
        """Starts the scheduler and the controllers that the chart relies on. They open no port."""
        flags = [f"--kubeconfig={self._workspace.kubeconfig}", "--secure-port=0", "--leader-elect=false"]
        manager = [
            "kube-controller-manager",
            f"--controllers={','.join(f'{name}-controller' for name in CONTROLLERS)}",
            f"--root-ca-file={self._certificate}",
            f"--flex-volume-plugin-dir={self._workspace.folder}/plugins",
        ]
        for command in (manager, ["kube-scheduler"]):
            self._workspace.start(command[0], command + flags)

    def request(self, method: str, path: str, body: Json | None = None) -> tuple[int, bytes]:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": kind}
        connection = HTTPSConnection(HOST, self.port, context=self._tls, timeout=60)
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    def call(self, method: str, path: str, body: Json | None = None) -> Json:
        """Sends a request that must succeed."""
        status, answer = self.request(method, path, body)
        expect(status < 300, f"{method} {path}: {status} {answer.decode()}")
        return json.loads(answer)

    def get(self, path: str) -> Json:
        return self.call("GET", path)
