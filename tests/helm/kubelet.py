"""Stands in for the machines of a Kubernetes cluster: their kubelets, volumes, DNS and Services."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

from cert_manager import issue_certificates
from control_plane import ControlPlane
from network import API_ADDRESS, Network, forward
from pod import Pod
from server import PROJECT, find_binary

ZONES = ("zone-a", "zone-b", "zone-c")


class Kubelet(threading.Thread):
    """Runs the pods that the scheduler has placed on six machines in three zones."""

    def __init__(self, folder: Path, api: ControlPlane, network: Network):
        super().__init__(daemon=True)
        self.folder, self.api, self.network = folder, api, network
        self.image = make_image(folder / "image")
        self.pods: dict[str, Pod] = {}
        #: The content of Secrets and ConfigMaps, by namespace and name.
        self.data: dict[str, dict[tuple[str, str], dict[str, str]]] = {}
        #: Names outside of Kubernetes, each for the name of a Service.
        self.aliases: dict[str, str] = {}
        self.issues_certificates = True
        #: Namespaces whose pods are named and probed by addresses of IPv6.
        self.ipv6_namespaces: set[str] = set()
        #: Machines that are down, or single pods. Those pods neither run nor go away.
        self.down: set[str] = set()
        forward(API_ADDRESS, lambda: [("127.0.0.1", api.port)])
        self.stopping = threading.Event()
        self._forwarded: set[str] = set()
        for name, zone in ((f"{zone}-{number}", zone) for zone in ZONES for number in (1, 2)):
            labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}
            size = {"cpu": "64", "memory": "256Gi", "pods": "100"}
            status = {"capacity": size, "allocatable": size, "conditions": [{"type": "Ready", "status": "True"}]}
            api.create(
                {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels}, "status": status}
            )

    def run(self) -> None:
        while not self.stopping.wait(1):
            for kind in ("secrets", "configmaps"):
                listed = self.api.items(f"/api/v1/{kind}?labelSelector=owner!=helm")
                self.data[kind] = {identity(it): it.get("data", {}) for it in listed}
            if self.issues_certificates:
                issue_certificates(self.api, self.data["secrets"])
            self._provide_volumes()
            self._follow_pods()
            self._publish_services()

    def _provide_volumes(self) -> None:
        for claim in self.api.items("/api/v1/persistentvolumeclaims"):
            if claim["status"]["phase"] == "Pending":
                namespace, name = identity(claim)
                spec = {
                    "capacity": claim["spec"]["resources"]["requests"],
                    "accessModes": claim["spec"]["accessModes"],
                    "claimRef": {"namespace": namespace, "name": name},
                    "hostPath": {"path": "/unused"},
                }
                volume = {"metadata": {"name": claim["metadata"]["uid"]}, "spec": spec}
                self.api.send("POST", "/api/v1/persistentvolumes", volume)

    def _follow_pods(self) -> None:
        placed = [it for it in self.api.items("/api/v1/pods") if it["spec"].get("nodeName")]
        for manifest in placed:
            if (uid := manifest["metadata"]["uid"]) not in self.pods:
                pod = Pod(self, manifest)
                pod.start()
                self.pods = self.pods | {uid: pod}
        wanted = {it["metadata"]["uid"] for it in placed if "deletionTimestamp" not in it["metadata"]}
        for uid, pod in self.pods.items():
            if uid in wanted:
                pod.update_volumes()
            else:
                pod.deleted.set()

    def _publish_services(self) -> None:
        names = {}
        for service in self.api.items("/api/v1/services?labelSelector=app.kubernetes.io/name"):
            (namespace, name), spec = identity(service), service["spec"]
            host = f"{name}.{namespace}.svc.cluster.local"
            if spec["clusterIP"] == "None":
                for pod in self.selected(namespace, spec["selector"]):
                    if pod.spec.get("subdomain") == name and (pod.is_ready or spec.get("publishNotReadyAddresses")):
                        names[f"{pod.name}.{host}"] = pod.address
                continue
            names[host] = spec["clusterIP"]
            if spec["clusterIP"] not in self._forwarded:
                self._forwarded.add(spec["clusterIP"])
                for port in spec["ports"]:
                    forward((spec["clusterIP"], port["port"]), self._endpoints(namespace, spec["selector"], port))
        self.network.publish(names | {alias: names[host] for alias, host in self.aliases.items() if host in names})

    def _endpoints(self, namespace: str, selector: dict[str, str], port: dict):
        def ready():
            pods = self.selected(namespace, selector)
            return [(pod.address, pod.port(port["targetPort"])) for pod in pods if pod.is_ready]

        return ready

    def selected(self, namespace: str, labels: dict[str, str]) -> list[Pod]:
        """The pods that exist and have these labels, by name."""
        pods = (pod for pod in self.pods.values() if pod.is_alive() and pod.namespace == namespace)
        return sorted((pod for pod in pods if labels.items() <= pod.metadata["labels"].items()), key=lambda it: it.name)

    @contextlib.contextmanager
    def outage(self, names: set[str]) -> Iterator[None]:
        """Turns machines or single pods off meanwhile."""

        def set_down(is_down: bool):
            self.down = names if is_down else set()
            for name in (name for name in names if name.startswith(ZONES)):
                self.api.call("PATCH", f"/api/v1/nodes/{name}", {"spec": {"unschedulable": is_down}})

        set_down(True)
        try:
            yield
        finally:
            set_down(False)

    def kill(self, namespace: str) -> None:
        """Ends the processes of a namespace at once."""
        pods = self.selected(namespace, {})
        for pod in pods:
            pod.deleted.set()
            if pod.process:
                pod.process.kill()
        for pod in pods:
            pod.join()

    def delete_volumes(self, namespace: str) -> None:
        """Frees the disk space of a namespace whose pods have ended. Each log-node reserves 768 MiB."""
        claims = {uid for pod in self.pods.values() if pod.namespace == namespace for uid in pod.claims.values()}
        for uid in claims:
            if (self.folder / uid).exists():
                shutil.rmtree(self.folder / uid)


def identity(manifest: dict) -> tuple[str, str]:
    """Namespace and name."""
    return manifest["metadata"]["namespace"], manifest["metadata"]["name"]


def make_image(root: Path) -> Path:
    """The root folder of Holdfast's image, with this machine's etcd beside it."""
    etcd = shutil.which("etcd")
    # Debian's etcd needs libraries, but the builds of etcd's makers are static.
    if subprocess.run(["ldd", etcd], capture_output=True, check=False).returncode == 0:
        subprocess.run([PROJECT / "docker" / "root.sh", etcd, root], check=True)
    subprocess.run([PROJECT / "docker" / "root.sh", find_binary(), root], check=True)
    shutil.copy(etcd, root / "usr/bin/etcd")
    (root / "proc").mkdir()
    (root / "etc/hosts").touch()
    return root
