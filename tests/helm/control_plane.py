"""The real control plane of Kubernetes: API server, controllers, scheduler and CoreDNS."""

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
from network import Addresses, shell
from requests.adapters import HTTPAdapter, Retry
from server import free_port, wait_until

#: With the 30 s for which CoreDNS usually keeps an answer. The names in the hosts file come first.
COREFILE = """.:53 {{
    errors
    hosts {hosts} {{
        reload 1s
        ttl 1
        fallthrough
    }}
    kubernetes cluster.local in-addr.arpa ip6.arpa {{
        kubeconfig {kubeconfig} test
        ttl 30
    }}
    cache 30
    loadbalance
}}
"""
#: moto would take the first part of most other names for a bucket.
S3_HOST = "s3.storage.svc.cluster.local"
#: The kinds of cert-manager and of the Prometheus Operator that the chart uses.
CUSTOM_KINDS = {
    "cert-manager.io": ("Certificate", "Issuer"),
    "monitoring.coreos.com": ("ServiceMonitor", "PrometheusRule"),
}


class ControlPlane:
    """Its processes, and a client of its API."""

    def __init__(self, folder: Path, addresses: Addresses):
        self.folder, self.addresses = folder, addresses
        self.port = free_port()
        host = f"[{addresses.gateway}]" if ":" in addresses.gateway else addresses.gateway
        self.url = f"https://{host}:{self.port}"
        self.token = secrets.token_hex(16)
        self.kubeconfig = folder / "kubeconfig"
        self.certificate = folder / "certs" / "apiserver.crt"
        self.etcd = Etcd(folder)
        self.programs: list[Companion] = []
        self.session = requests.Session()
        self.session.trust_env = False
        # While the API server fills the cache of a kind of object, it answers 429 with Retry-After.
        retries = Retry(total=30, connect=0, read=0, other=0, allowed_methods=None, status_forcelist=[429])
        self.session.mount("https://", HTTPAdapter(max_retries=retries))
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
            f"--bind-address={self.addresses.gateway}",
            f"--secure-port={self.port}",
            f"--advertise-address={self.addresses.gateway}",
            "--kubelet-preferred-address-types=InternalIP",
            f"--cert-dir={self.certificate.parent}",
            f"--token-auth-file={tokens}",
            "--authorization-mode=RBAC",
            f"--service-cluster-ip-range={self.addresses.services}",
            "--service-account-issuer=test",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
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
        self.write_kubeconfig(self.kubeconfig, "default")
        for definition in definitions():
            self.create(definition)
        common = (f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--secure-port=0")
        own_files = (f"--root-ca-file={self.certificate}", f"--flex-volume-plugin-dir={self.folder}/volume-plugins")
        self._run("kube-controller-manager", *common, *own_files)
        self._run("kube-scheduler", *common)
        self.publish({})
        corefile = self.folder / "Corefile"
        corefile.write_text(COREFILE.format(hosts=self.folder / "hosts", kubeconfig=self.kubeconfig))
        self._run("coredns", "-conf", str(corefile))
        # The tests reach Services as a program on one of the machines does. kube-proxy needs a Node for that.
        status = {"addresses": [{"type": "InternalIP", "address": self.addresses.gateway}]}
        node = {"metadata": {"name": "tests"}, "spec": {"unschedulable": True}, "status": status}
        self.call("POST", "/api/v1/nodes", node)
        self._run("kube-proxy", *self.proxy_flags("tests"))
        return self

    def write_kubeconfig(self, file: Path, namespace: str) -> None:
        """Writes the login of an administrator whose commands concern this namespace."""
        cluster = {"server": self.url, "certificate-authority": str(self.certificate)}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": namespace}}],
            "current-context": "test",
        }
        file.touch(0o600)
        file.write_text(json.dumps(config))

    def proxy_flags(self, node: str) -> list[str]:
        """The arguments of kube-proxy for a Node."""
        flags = [f"--kubeconfig={self.kubeconfig}", f"--hostname-override={node}", "--proxy-mode=nftables"]
        # Without these two it would change a setting of the whole kernel, and need CAP_SYS_RESOURCE.
        return [*flags, "--conntrack-max-per-core=0", "--oom-score-adj=0"]

    def publish(self, names: dict[str, str]) -> None:
        """Makes DNS answer with these addresses, and with the gateway for the buckets."""
        names = {S3_HOST: self.addresses.gateway, **names}
        (self.folder / "hosts").write_text("".join(f"{address} {name}\n" for name, address in names.items()))

    def _run(self, program: str, *flags: str) -> Companion:
        running = Companion(program, self.folder / f"{program}.log")
        running.spawn([program, *flags], None)
        self.programs.append(running)
        return running

    def stop(self) -> None:
        """Kills everything."""
        for program in [*reversed(self.programs), self.etcd]:
            program.stop()
        shell("nft flush ruleset")

    def send(self, method: str, path: str, body: dict | None = None) -> requests.Response:
        """The answer of the API server, whatever its status."""
        headers = {"Content-Type": "application/merge-patch+json"} if method == "PATCH" else {}
        url = self.url + path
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
