"""Stands in for the kubelets and the DNS server: runs the pods that the scheduler has bound, and publishes names."""

import shutil
import threading
import time
from pathlib import Path

from .containers import IMAGE_PROGRAMS, Network, build_image
from .control_plane import ControlPlane
from .pod import Machine, Pod
from .workspace import REPOSITORY, Json, Workspace

OUTSIDE_NAME = "external-dns.alpha.kubernetes.io/hostname"


class Kubelet:
    def __init__(self, workspace: Workspace, plane: ControlPlane, program: Path) -> None:
        image, dns = workspace.folder / "image", workspace.folder / "dns"
        programs = {name: Path(str(shutil.which(name))) for name in IMAGE_PROGRAMS}
        build_image(workspace, image, programs | {"flowstone": program})
        shutil.copy(REPOSITORY / "packaging/broker.toml", image / "etc/flowstone")
        dns.mkdir()
        self.machine = Machine(workspace, plane, Network(workspace), image, dns)
        # Every pod that was ever started, oldest first.
        self.pods: list[Pod] = []
        threading.Thread(target=self._follow, daemon=True).start()

    def pod(self, name: str) -> Pod:
        """Returns the newest pod of this name."""
        return [pod for pod in self.pods if pod.name == name][-1]

    def _follow(self) -> None:
        with self.machine.reporting("the kubelet"):
            while True:
                self._update_pods()
                self._publish_names()
                time.sleep(0.5)

    def _update_pods(self) -> None:
        known = {pod.uid: pod for pod in self.pods}
        for found in self.machine.plane.get("/api/v1/pods?fieldSelector=spec.nodeName!=")["items"]:
            pod = known.get(found["metadata"]["uid"])
            if not pod:
                pod = Pod(self.machine, found)
                self.pods.append(pod)
            if "deletionTimestamp" in found["metadata"]:
                pod.deleted.set()

    def _publish_names(self) -> None:
        """A Service's name resolves to its ready endpoints, since nothing forwards its own address."""
        plane = self.machine.plane
        services = {qualified(service["metadata"]): service for service in plane.get("/api/v1/services")["items"]}
        lines = []
        for endpoints in plane.get("/apis/discovery.k8s.io/v1/endpointslices")["items"]:
            metadata = endpoints["metadata"]
            domain = qualified(metadata | {"name": metadata["labels"]["kubernetes.io/service-name"]})
            outside = services.get(domain, {}).get("metadata", {}).get("annotations", {}).get(OUTSIDE_NAME)
            for endpoint in endpoints.get("endpoints") or []:
                own = endpoint.get("hostname") and f"{endpoint['hostname']}.{domain}"
                if endpoint["conditions"]["ready"]:
                    lines += [f"{endpoint['addresses'][0]} {name}\n" for name in (domain, own, outside) if name]
        new = self.machine.dns / "hosts.new"
        new.write_text("".join(lines))
        new.replace(self.machine.dns / "hosts")


def qualified(metadata: Json) -> str:
    return f"{metadata['name']}.{metadata['namespace']}.svc"
