"""Runs one pod as its object says: volumes, variables, commands and probes. Reports its status to the API server."""

import base64
import contextlib
import os
import re
import shutil
import ssl
import subprocess
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path

from .containers import Container, Network
from .control_plane import HOST, ControlPlane
from .workspace import Failed, Json, Workspace, expect, kill

# Like a kubelet, the probes do not verify certificates.
PROBE_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
PROBE_TLS.check_hostname = False
PROBE_TLS.verify_mode = ssl.CERT_NONE


@dataclass
class Machine:
    """What all pods share."""

    workspace: Workspace
    plane: ControlPlane
    network: Network
    image: Path
    dns: Path
    # Names of pods that start without a route to the other pods.
    cut_off: set[str] = field(default_factory=set)
    # Failures in the threads of pods. A real kubelet would restart the container; here none may fail.
    failures: list[str] = field(default_factory=list)

    @contextlib.contextmanager
    def reporting(self, who: str) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # noqa: BLE001
            self.failures.append(f"{who}: {error!r}")


class Pod:
    def __init__(self, machine: Machine, pod: Json) -> None:
        self._machine = machine
        self._metadata, self._spec = pod["metadata"], pod["spec"]
        self.name, self.uid = self._metadata["name"], self._metadata["uid"]
        self._namespace = f"/api/v1/namespaces/{self._metadata['namespace']}"
        self.log = f"{self.name}-{self.uid[:8]}"
        self.network = machine.network.attach()
        self.deleted = threading.Event()
        hook = self._spec["containers"][0].get("lifecycle", {}).get("preStop")
        self.pre_stop: list[str] = hook["exec"]["command"] if hook else []
        self.is_ready = False
        self.failed_readiness_probes = 0
        threading.Thread(target=self._live, daemon=True).start()

    def _live(self) -> None:
        machine = self._machine
        with machine.reporting(self.log):
            if self.name in machine.cut_off:
                self.network.cut_off(True)
            self._report("Pending")
            volumes = {volume["name"]: self._volume(volume) for volume in self._spec.get("volumes", [])}
            for spec in self._spec.get("initContainers", []):
                container = self._container(spec, volumes)
                # The API server listens only on this process's loopback.
                container.network = None
                expect(self._start(container, spec).wait() == 0, machine.workspace.log(self.log))
            [spec] = self._spec["containers"]
            self.container = self._container(spec, volumes)
            process = self._start(self.container, spec)
            self._report("Running")
            if self._spec["restartPolicy"] == "Always":
                try:
                    self._serve(process, spec)
                finally:
                    kill(process)
            self._report("Succeeded" if process.wait() == 0 else "Failed")
            self.network.release()
            self.deleted.wait()
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}
            machine.plane.request("DELETE", f"{self._namespace}/pods/{self.name}", options)

    def _serve(self, process: subprocess.Popen, spec: Json) -> None:
        """Probes the container until the pod is deleted, and then stops it."""
        kinds = ["startupProbe"]
        due = dict.fromkeys(["startupProbe", "readinessProbe", "livenessProbe"], 0.0)
        failures = dict.fromkeys(due, 0)
        while not self.deleted.wait(0.2):
            expect(process.poll() is None, f"the container has ended with {process.returncode}")
            for kind in [kind for kind in kinds if due[kind] <= time.monotonic()]:
                due[kind] = time.monotonic() + spec[kind]["periodSeconds"]
                failures[kind] = 0 if self._probe(spec, kind) else failures[kind] + 1
                has_failed = failures[kind] >= spec[kind]["failureThreshold"]
                if kind != "readinessProbe":
                    expect(not has_failed, f"the {kind} has failed")
                    kinds = kinds if failures[kind] else ["readinessProbe", "livenessProbe"]
                    continue
                self.failed_readiness_probes = failures[kind]
                if has_failed if self.is_ready else not failures[kind]:
                    self.is_ready = not self.is_ready
                    self._report("Running")
        self.is_ready = False
        if self.pre_stop:
            hook = self._machine.workspace.start(f"{self.log}-stop", self.container.command(self.pre_stop))
            expect(hook.wait(self._spec["terminationGracePeriodSeconds"]) == 0, "the hook preStop has failed")
        process.terminate()
        expect(process.wait(self._spec["terminationGracePeriodSeconds"]) == 0, "the container has stopped badly")

    def _probe(self, spec: Json, kind: str) -> bool:
        get, timeout = spec[kind]["httpGet"], spec[kind]["timeoutSeconds"]
        [port] = [port["containerPort"] for port in spec["ports"] if port["name"] == get["port"]]
        connection = HTTPConnection(self.network.address, port, timeout=timeout)
        if get["scheme"] == "HTTPS":
            connection = HTTPSConnection(self.network.address, port, timeout=timeout, context=PROBE_TLS)
        try:
            connection.request("GET", get["path"])
            return 200 <= connection.getresponse().status < 400
        except (OSError, HTTPException):
            return False
        finally:
            connection.close()

    def _report(self, phase: str) -> None:
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        ready = {"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": now}
        address = self.network.address
        status = {"phase": phase, "podIP": address, "podIPs": [{"ip": address}], "conditions": [ready]}
        self._machine.plane.call("PATCH", f"{self._namespace}/pods/{self.name}/status", {"status": status})

    def _start(self, container: Container, spec: Json) -> subprocess.Popen:
        words = [expand(word, container.env) for word in spec["command"] + spec.get("args", [])]
        return self._machine.workspace.start(self.log, container.command(words))

    def _container(self, spec: Json, volumes: dict[str, Path]) -> Container:
        machine, security = self._machine, self._spec["securityContext"]
        expect(spec["securityContext"]["readOnlyRootFilesystem"], "the root file system is writable")
        env = {"KUBERNETES_SERVICE_HOST": HOST, "KUBERNETES_SERVICE_PORT": str(machine.plane.port)}
        for variable in spec.get("env", []):
            source = variable.get("valueFrom")
            env[variable["name"]] = self._value_from(source) if source else expand(variable.get("value", ""), env)
        mounts = [(machine.dns, "/dns", True)]
        for mount in spec.get("volumeMounts", []):
            mounts.append((volumes[mount["name"]], mount["mountPath"], mount.get("readOnly", False)))
        # Each container has a root of its own, so that it does not see the mount points of others.
        root = machine.workspace.folder / "roots" / f"{self.uid}-{spec['name']}"
        shutil.copytree(machine.image, root, symlinks=True, copy_function=os.link)
        return Container(root, self.network, security["runAsUser"], security["runAsGroup"], env, mounts)

    def _value_from(self, source: Json) -> str:
        if secret := source.get("secretKeyRef"):
            return self._secret(secret["name"], secret["key"]).decode()
        fields = {f"metadata.labels['{name}']": value for name, value in self._metadata["labels"].items()}
        fields |= {"metadata.name": self.name, "spec.nodeName": self._spec["nodeName"]}
        return fields[source["fieldRef"]["fieldPath"]]

    def _secret(self, name: str, key: str) -> bytes:
        return base64.b64decode(self._machine.plane.get(f"{self._namespace}/secrets/{name}")["data"][key])

    def _volume(self, volume: Json) -> Path:
        """Returns a folder that belongs to root and to `fsGroup`, as a real volume does."""
        plane, name = self._machine.plane, f"{self.uid}-{volume['name']}"
        if claim := volume.get("persistentVolumeClaim"):
            name = plane.get(f"{self._namespace}/persistentvolumeclaims/{claim['claimName']}")["metadata"]["uid"]
        folder = self._machine.workspace.folder / "volumes" / name
        folder.mkdir(parents=True, exist_ok=True)
        os.chown(folder, 0, self._spec["securityContext"]["fsGroup"])
        folder.chmod(0o2775)
        for path, content, mode in self._files(volume):
            (folder / path).write_bytes(content)
            (folder / path).chmod(mode)
        return folder

    def _files(self, volume: Json) -> Iterator[tuple[str, bytes, int]]:
        plane = self._machine.plane
        if secret := volume.get("secret"):
            keys = plane.get(f"{self._namespace}/secrets/{secret['secretName']}")["data"]
            for item in secret.get("items") or [{"key": key, "path": key} for key in keys]:
                yield item["path"], self._secret(secret["secretName"], item["key"]), secret["defaultMode"]
        elif texts := volume.get("configMap"):
            for key, text in plane.get(f"{self._namespace}/configmaps/{texts['name']}")["data"].items():
                yield key, text.encode(), texts["defaultMode"]
        elif projected := volume.get("projected"):
            for source in projected["sources"]:
                if token := source.get("serviceAccountToken"):
                    path = f"{self._namespace}/serviceaccounts/{self._spec['serviceAccountName']}/token"
                    issued = plane.call("POST", path, {"spec": {"expirationSeconds": token["expirationSeconds"]}})
                    yield token["path"], issued["status"]["token"].encode(), projected["defaultMode"]
                else:
                    data = plane.get(f"{self._namespace}/configmaps/{source['configMap']['name']}")["data"]
                    for item in source["configMap"]["items"]:
                        yield item["path"], data[item["key"]].encode(), projected["defaultMode"]
        elif not {"persistentVolumeClaim", "emptyDir"} & set(volume):
            raise Failed(f"this kind of volume is not known here: {volume}")


def expand(text: str, env: dict[str, str]) -> str:
    """Replaces `$$` and the `$(NAME)` of known variables, as Kubernetes does."""
    return re.sub(r"\$\$|\$\(([^)]*)\)", lambda found: "$" if found[0] == "$$" else env.get(found[1], found[0]), text)
