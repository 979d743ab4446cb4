"""Runs `helm`, and uses an installed release as its operator and its clients would."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import threading
from base64 import b64decode
from collections.abc import Iterator

from kubelet import Kubelet
from pod import Pod
from pymilvus import MilvusClient, MilvusException
from server import PROJECT, wait_until

CHART = PROJECT / "deploy" / "helm" / "holdfast"
#: Where pods reach the S3 server.
S3_ADDRESS = ("10.96.0.2", 9000)
ZONES = ("backups", "bucket", "zones")
#: Less work and more patience, because all pods share one machine.
BUSY_MACHINE = (
    "minReadySeconds=3",
    "settings.channels=2",
    "settings.session_ttl=20s",
    "settings.etcd.connect_timeout=3s",
    "settings.etcd.read_timeout=3s",
    "settings.etcd.txn_timeout=6s",
    "settings.etcd.operation_timeout=30s",
    "settings.etcd.watch_silence_max=5s",
)


def helm(*words: str, tiers: tuple[str, ...] = (), values: str = "", **options) -> subprocess.CompletedProcess:
    """Runs helm on the chart, with the files of these tiers and then `--set values`."""
    flags = [f"--values={CHART.parent}/tiers/{tier}.yaml" for tier in tiers] + [f"--set={values}"] * bool(values)
    return subprocess.run(["helm", *words, CHART, *flags], capture_output=True, text=True, check=False, **options)


class Release:
    """The release `holdfast` in a namespace of its own."""

    def __init__(self, kubelet: Kubelet, namespace: str):
        self.kubelet, self.api, self.namespace = kubelet, kubelet.api, namespace
        self.host = f"holdfast.{namespace}.svc.cluster.local"
        self.core = f"/api/v1/namespaces/{namespace}"
        self.notes = ""
        self.api.create_namespace(namespace)
        self.create_secret("holdfast-bucket", {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"})

    def create_secret(self, name: str, data: dict[str, str]) -> None:
        """Creates a Secret."""
        self.api.call("POST", f"{self.core}/secrets", {"metadata": {"name": name}, "stringData": data})

    def secret(self, name: str, key: str) -> str:
        """A value of a Secret, once that exists."""
        path = f"{self.core}/secrets/{name}"
        wait_until(f"the Secret {name} exists", lambda: self.api.send("GET", path).ok, 60, 0.3)
        return b64decode(self.api.call("GET", path)["data"][key]).decode()

    def apply(self, tiers: tuple[str, ...], values: str = "", *flags: str) -> None:
        """Installs or upgrades it, with all buckets at the S3 server of the tests."""
        stores = ["s3"]
        stores += ["backup_locations.offsite"] * ("second-bucket" in tiers)
        stores += ["backup_locations.witness"] * ("synchronous" in tiers)
        own = [f"settings.store.{store}.endpoint=http://{S3_ADDRESS[0]}:{S3_ADDRESS[1]}" for store in stores]
        if "zones" in tiers:
            own += BUSY_MACHINE
        values = ",".join([*own, *filter(None, [values])])
        words = ("upgrade", "--install", "--namespace", self.namespace, *flags, "holdfast")
        done = helm(*words, tiers=tiers, values=values, env=os.environ | {"KUBECONFIG": str(self.api.kubeconfig)})
        assert done.returncode == 0, done.stderr
        self.notes = done.stdout

    def wait(self) -> None:
        """Waits until all pods are up to date and ready, and all Jobs have succeeded."""

        def is_settled():
            for it in self.api.items(f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets"):
                status = it["status"]
                counts = {status.get(key) for key in ("replicas", "updatedReplicas", "availableReplicas")}
                if status.get("observedGeneration") != it["metadata"]["generation"] or counts != {
                    it["spec"]["replicas"]
                }:
                    return False
            jobs = self.api.items(f"/apis/batch/v1/namespaces/{self.namespace}/jobs")
            assert "Failed" not in [it["type"] for job in jobs for it in job["status"].get("conditions", [])]
            return all(job["status"].get("succeeded") for job in jobs)

        wait_until(f"the release in {self.namespace} has settled", is_settled, 300, 1)

    def servers(self) -> list[Pod]:
        """The pods of Holdfast."""
        return self.kubelet.selected(self.namespace, {"holdfast/server": "true"})

    def pods(self, component: str) -> list[Pod]:
        """The pods of one kind."""
        return self.kubelet.selected(self.namespace, {"app.kubernetes.io/component": component})

    def kill(self) -> None:
        """Ends all pods at once, and for good. Their claims stay."""
        for pod in self.servers():
            if pod.process:
                pod.process.kill()
        for group, kind in (("apps", "statefulsets"), ("batch", "jobs")):
            self.api.call("DELETE", f"/apis/{group}/v1/namespaces/{self.namespace}/{kind}?propagationPolicy=Background")
        self.kubelet.kill(self.namespace)

    def lose_volumes(self, *components: str) -> None:
        """Ends all pods, and deletes the claims of these kinds."""
        self.kill()
        path = (
            f"{self.core}/persistentvolumeclaims?labelSelector=app.kubernetes.io/component in ({','.join(components)})"
        )
        self.api.call("DELETE", path)
        wait_until("the claims are gone", lambda: not self.api.items(path), 120, 1)

    def run(self, *words: str) -> str:
        """The output of a command for its server, which runs in a pod and must succeed."""
        login = ["--server=localhost:19530", "--token-file=/etc/holdfast/auth/token"]
        login += ["--ca-file=/etc/holdfast/tls/ca.crt"] * ("https://" in self.notes)
        command = self.servers()[0].command(["holdfast", *words, *login])
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def status(self) -> dict:
        """What `holdfast status` says."""
        return json.loads(self.run("ctl", "status", "--json"))

    def check(self, *flags: str) -> subprocess.CompletedProcess:
        """Runs `holdfast ctl check` as the notes of the release say."""
        line = next(line for line in self.notes.splitlines() if "ctl check" in line)
        kubectl, words = (part.split() for part in line.split(" -- "))
        pod = next(pod for pod in self.servers() if pod.name == kubectl[-1])
        return subprocess.run(pod.command([*words, *flags]), capture_output=True, text=True, check=False)

    def wait_for_tier(self, tier: str) -> None:
        """Waits until it has exactly this tier."""
        with contextlib.suppress(TimeoutError):
            wait_until(tier, lambda: self.check("--expect", tier).returncode == 0, 120, 2)
        done = self.check("--json")
        assert done.returncode == 0 and json.loads(done.stdout)["tier"] == tier, done.stdout + done.stderr

    def login(self, secret: str = "holdfast-auth") -> dict[str, str]:
        """The arguments of a client of its Service."""
        login = {"uri": f"http://{self.host}:19530", "token": self.secret(secret, "token")}
        if "https://" in self.notes:
            ca = self.kubelet.folder / f"{self.namespace}.pem"
            ca.write_text(self.secret("holdfast-tls", "ca.crt"))
            login |= {"uri": f"https://{self.host}:19530", "server_pem_path": str(ca), "server_name": self.host}
        return login


def create_books(client: MilvusClient) -> None:
    """Creates a loaded collection with 100 flushed rows."""
    client.create_collection("books", dimension=2, consistency_level="Strong")
    client.insert("books", [{"id": n, "vector": [n, 1.0]} for n in range(-100, 0)])
    client.flush("books")


def count(client: MilvusClient) -> int:
    """The number of rows of `books`."""
    return client.query("books", output_fields=["count(*)"], timeout=60)[0]["count(*)"]


@contextlib.contextmanager
def serving(client: MilvusClient) -> Iterator[None]:
    """Inserts and counts meanwhile. No call may fail, and each count must have every acknowledged row."""
    first, ended, problems, rows = count(client), threading.Event(), [], []

    def work():
        while not ended.wait(0.2):
            try:
                client.insert("books", [{"id": first + len(rows), "vector": [1.0, 1.0]}], timeout=60)
                rows.append(count(client))
            except MilvusException as error:
                problems.append(error)
                return

    worker = threading.Thread(target=work)
    worker.start()
    try:
        yield
    finally:
        ended.set()
        worker.join()
    assert not problems
    assert rows and rows == list(range(first + 1, first + 1 + len(rows)))
    print(f"{len(rows)} inserts and counts, none failed")
