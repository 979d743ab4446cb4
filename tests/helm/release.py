"""Runs `helm`, and uses an installed release as its operator and its clients would."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import subprocess
import threading
from base64 import b64decode
from collections.abc import Iterator
from pathlib import Path

import yaml
from control_plane import S3_HOST
from machines import REPOSITORY, Machines
from manual import commands_with
from pod import Pod
from pymilvus import MilvusClient, MilvusException
from server import PROJECT, wait_until

CHART = PROJECT / "deploy" / "helm" / "holdfast"
S3_PORT = 9000
S3_ENDPOINT = f"http://{S3_HOST}:{S3_PORT}"
ZONES = ("backups", "bucket", "zones")
KINDS_OF_POD = ("standalone", "node", "logNode", "streamNode", "queryNode", "proxy", "coordinator", "worker", "etcd")
#: Less work and more patience, because all machines share the processors of one.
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
    """The release `holdfast` in a namespace of its own, and the folder in which its operator works."""

    def __init__(self, machines: Machines, namespace: str, folder: Path):
        self.machines, self.api, self.namespace, self.folder = machines, machines.api, namespace, folder
        self.core = f"/api/v1/namespaces/{namespace}"
        self.notes = ""
        #: The content of `my-values.yaml`. The pods ask for so little that all of them fit on the machines.
        self.values = {kind: {"resources": {"requests": {"cpu": "100m", "memory": "64Mi"}}} for kind in KINDS_OF_POD}
        self.values["image"] = {"repository": REPOSITORY, "tag": "1"}
        self.values["settings"] = {"store": {"s3": {"endpoint": S3_ENDPOINT}}}
        folder.mkdir()
        (folder / "deploy").symlink_to(PROJECT / "deploy")
        self.api.write_kubeconfig(folder / "kubeconfig", namespace)
        self.api.create_namespace(namespace)
        self.create_secret("holdfast-bucket", {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"})

    def _prepare(self) -> dict:
        """Writes `my-values.yaml`. Returns the options with which a process runs in the operator's folder."""
        (self.folder / "my-values.yaml").write_text(yaml.safe_dump(self.values))
        own = {"KUBECONFIG": str(self.folder / "kubeconfig"), "HOME": str(self.folder)}
        return {"cwd": self.folder, "env": os.environ | own}

    def try_shell(self, script: str) -> subprocess.CompletedProcess:
        """Runs commands as its operator, up to the first that fails."""
        return subprocess.run(["bash", "-ec", script], capture_output=True, text=True, check=False, **self._prepare())

    def shell(self, script: str) -> str:
        """The output of commands that must succeed."""
        done = self.try_shell(script)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout

    def follow(self, words: str, names: dict[str, str] | None = None) -> str:
        """Runs the manual's commands that have these words. `names` replaces its examples and placeholders."""
        script = commands_with(words)
        for example, name in (names or {}).items():
            assert example in script, script
            script = script.replace(example, name)
        output = self.shell(script)
        if "NOTES:" in output:
            self.notes = output
        return output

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
        locations = ["offsite"] * ("second-bucket" in tiers) + ["witness"] * ("synchronous" in tiers)
        own = [f"settings.store.backup_locations.{location}.endpoint={S3_ENDPOINT}" for location in locations]
        if "zones" in tiers:
            own += BUSY_MACHINE
        values = ",".join([*own, *filter(None, [values])])
        words = ("upgrade", "--install", "--values=my-values.yaml", *flags, "holdfast")
        done = helm(*words, tiers=tiers, values=values, **self._prepare())
        assert done.returncode == 0, done.stderr
        self.notes = done.stdout

    def wait(self) -> None:
        """Waits until all pods are up to date and ready, all Jobs have succeeded, and clients can connect."""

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

        wait_until(f"the release in {self.namespace} has settled", is_settled, 600, 2)
        wait_until(f"the Service in {self.namespace} leads to a pod", self._is_reached, 60, 0.5)

    def _is_reached(self) -> bool:
        """Whether the Service takes a connection. kube-proxy learns a moment later that a pod is ready."""
        address = (f"holdfast.{self.namespace}.svc.cluster.local", 19530)
        with contextlib.suppress(OSError), socket.create_connection(address, timeout=5):
            return True
        return False

    def _pods(self, selector: str) -> list[Pod]:
        return [Pod(self.machines, it) for it in self.api.items(f"{self.core}/pods?labelSelector={selector}")]

    def servers(self) -> list[Pod]:
        """The pods of Holdfast, by name."""
        return self._pods("holdfast/server=true")

    def pods(self, component: str) -> list[Pod]:
        """The pods of one kind, by name."""
        return self._pods(f"app.kubernetes.io/component={component}")

    def kill(self) -> None:
        """Ends all pods at once, and for good. Their claims stay."""
        # A kubelet would restart a killed process, and would let a running one finish its work.
        for pod in self._pods(""):
            pod.signal(signal.SIGSTOP)
        self.shell("kubectl delete statefulsets,jobs --all --wait=false")

        def are_gone():
            pods = self._pods("")
            for pod in pods:
                if pod.is_deleted:
                    pod.signal(signal.SIGKILL)
            return not pods

        wait_until("the pods are gone", are_gone, 180, 1)

    def lose_volumes(self, *components: str) -> None:
        """Ends all pods, and deletes the claims of these kinds."""
        self.kill()
        self.shell(f"kubectl delete pvc -l 'app.kubernetes.io/component in ({','.join(components)})'")

    def remove(self) -> None:
        """Ends all pods, and frees the disk space. Each log-node reserves 768 MiB."""
        self.kill()
        self.api.call("DELETE", self.core)

    def run(self, *words: str) -> str:
        """The output of a command for its server, which runs in a pod and must succeed."""
        login = ["--server=localhost:19530", "--token-file=/etc/holdfast/auth/token"]
        login += ["--ca-file=/etc/holdfast/tls/ca.crt"] * ("https://" in self.notes)
        return self.shell(f"kubectl exec {self.servers()[0].name} -- holdfast {' '.join([*words, *login])}")

    def status(self) -> dict:
        """What `holdfast status` says."""
        return json.loads(self.run("ctl", "status", "--json"))

    def check(self, *flags: str) -> subprocess.CompletedProcess:
        """Runs `holdfast ctl check` as the notes of the release say."""
        line = next(line for line in self.notes.splitlines() if "ctl check" in line)
        return self.try_shell(" ".join([line, *flags]))

    def wait_for_tier(self, tier: str) -> None:
        """Waits until it has exactly this tier."""
        with contextlib.suppress(TimeoutError):
            wait_until(tier, lambda: self.check("--expect", tier).returncode == 0, 120, 2)
        done = self.check("--json")
        assert done.returncode == 0 and json.loads(done.stdout)["tier"] == tier, done.stdout + done.stderr

    def login(self, secret: str = "holdfast-auth", service: str = "holdfast") -> dict[str, str]:
        """The arguments of a client of one of its Services."""
        host = f"{service}.{self.namespace}.svc.cluster.local"
        login = {"uri": f"http://{host}:19530", "token": self.secret(secret, "token")}
        if "https://" in self.notes:
            ca = self.folder / "ca.pem"
            ca.write_text(self.secret("holdfast-tls", "ca.crt"))
            login |= {"uri": f"https://{host}:19530", "server_pem_path": str(ca), "server_name": host}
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
