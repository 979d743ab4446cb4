"""The real control plane of Kubernetes on the loopback address: API server, controllers and scheduler."""

from __future__ import annotations

import json
import os
import secrets
import subprocess
from pathlib import Path

import requests
import yaml
from cluster import Etcd
from companion import Companion
from server import free_port, wait_until

CONTROLLERS = (
    "statefulset,job,disruption,horizontalpodautoscaling,serviceaccount,garbagecollector,"
    "persistentvolume-binder,pvc-protection"
)
#: The kinds of cert-manager and of the Prometheus Operator that the chart uses.
CUSTOM_KINDS = {
    "cert-manager.io": ("Certificate", "Issuer"),
    "monitoring.coreos.com": ("ServiceMonitor", "PrometheusRule"),
}


class ControlPlane:
    """Its processes, and a client of its API."""

    def __init__(self, folder: Path):
        self.folder = folder
        self.port = free_port()
        self.token = secrets.token_hex(16)
        self.kubeconfig = folder / "kubeconfig"
        self.certificate = folder / "certs" / "apiserver.crt"
        self.etcd = Etcd(folder)
        self.programs: list[Companion] = []
        self.session = requests.Session()
        self.session.trust_env = False
        self.session.headers["Authorization"] = f"Bearer {self.token}"

    def start(self) -> ControlPlane:
        """Starts everything, and defines the custom kinds."""
        self.etcd.start()
        key, tokens = self.folder / "accounts.key", self.folder / "tokens.csv"
        subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)
        tokens.write_text(f"{self.token},admin,1,system:masters\n")
        server = self._run(
            "kube-apiserver",
            f"--etcd-servers={self.etcd.endpoint}",
            "--bind-address=127.0.0.1",
            f"--secure-port={self.port}",
            "--advertise-address=10.244.0.1",
            "--endpoint-reconciler-type=none",
            f"--cert-dir={self.certificate.parent}",
            f"--token-auth-file={tokens}",
            "--authorization-mode=RBAC",
            "--service-cluster-ip-range=10.96.0.0/16",
            "--service-account-issuer=test",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            # No controller of nodes runs, which would remove the taint of a new one.
            "--disable-admission-plugins=TaintNodesByCondition",
            # The default from 1.35 on.
            "--feature-gates=PodTopologyLabelsAdmission=true",
        )

        def is_ready():
            server.check_running()
            try:
                return self.send("GET", "/readyz").ok
            except OSError:
                return False

        wait_until("the API server is ready", is_ready, 180, 0.5)
        cluster = {"server": f"https://127.0.0.1:{self.port}", "certificate-authority": str(self.certificate)}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps(config))
        for definition in definitions():
            self.create(definition)
        common = (f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--secure-port=0")
        self._run("kube-controller-manager", *common, f"--controllers={CONTROLLERS}", "--pvclaimbinder-sync-period=1s")
        self._run("kube-scheduler", *common)
        return self

    def _run(self, program: str, *flags: str) -> Companion:
        running = Companion(program, self.folder / f"{program}.log")
        running.spawn([program, *flags], None)
        self.programs.append(running)
        return running

    def stop(self) -> None:
        """Kills everything."""
        for program in [*reversed(self.programs), self.etcd]:
            program.stop()

    def send(self, method: str, path: str, body: dict | None = None) -> requests.Response:
        """The answer of the API server, whatever its status."""
        headers = {"Content-Type": "application/merge-patch+json"} if method == "PATCH" else {}
        url = f"https://127.0.0.1:{self.port}{path}"
        return self.session.request(method, url, json=body, headers=headers, verify=str(self.certificate), timeout=60)

    def call(self, method: str, path: str, body: dict | None = None) -> dict:
        """The answer to a request that must succeed."""
        answer = self.send(method, path, body)
        assert answer.ok, f"{method} {path}: {answer.text}"
        return answer.json()

    def items(self, path: str) -> list[dict]:
        """The objects of a list."""
        return self.call("GET", path)["items"]

    def create(self, manifest: dict, namespace: str | None = None) -> dict:
        """Creates an object."""
        return self.call("POST", path_of(manifest, namespace), manifest)

    def create_namespace(self, name: str) -> None:
        """Creates a namespace that admits only pods of the strictest Pod Security Standard."""
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        self.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})
        authority = {"metadata": {"name": "kube-root-ca.crt"}, "data": {"ca.crt": self.certificate.read_text()}}
        self.call("POST", f"/api/v1/namespaces/{name}/configmaps", authority)


def path_of(manifest: dict, namespace: str | None) -> str:
    """The path of the list that an object belongs to."""
    version, kind = manifest["apiVersion"], manifest["kind"].lower()
    plural = kind[:-1] + "ies" if kind.endswith("y") else kind + "s"
    place = f"/namespaces/{namespace}" if namespace else ""
    return f"/{'api' if version == 'v1' else 'apis'}/{version}{place}/{plural}"


def definitions() -> list[dict]:
    """The definitions of the custom kinds in the folder CUSTOM_RESOURCES. Without it, ones that accept any field."""
    if folder := os.environ.get("CUSTOM_RESOURCES"):
        return [found for file in Path(folder).glob("*.yaml") for found in yaml.safe_load_all(file.read_text())]
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    return [
        {
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": f"{kind.lower()}s.{group}"},
            "spec": {
                "group": group,
                "scope": "Namespaced",
                "names": {"kind": kind, "plural": f"{kind.lower()}s"},
                "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
            },
        }
        for group, kinds in CUSTOM_KINDS.items()
        for kind in kinds
    ]
