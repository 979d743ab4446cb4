"""A cluster on one machine: etcd, an S3 server, and `holdfast server` processes with some roles each."""

from __future__ import annotations

import base64
import json
import re
import shutil
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import certifi
from companion import Companion
from s3 import S3
from server import Server, find_binary, free_port, run_holdfast, wait_until


class Etcd(Companion):
    """A single etcd member, which is the whole etcd cluster."""

    def __init__(self, folder: Path):
        super().__init__("etcd", folder / "etcd.log")
        self.data_dir = folder / "etcd"
        self.client_port = free_port()
        self.peer_port = free_port()

    @property
    def endpoint(self) -> str:
        """The address for clients."""
        return f"http://127.0.0.1:{self.client_port}"

    def start(self) -> Etcd:
        """Starts it and waits until it is healthy."""
        binary = shutil.which("etcd")
        assert binary, "etcd is not installed (Debian: etcd-server)"
        peer = f"http://127.0.0.1:{self.peer_port}"
        command = [
            binary,
            "--name=m1",
            f"--data-dir={self.data_dir}",
            f"--listen-client-urls={self.endpoint}",
            f"--advertise-client-urls={self.endpoint}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster=m1={peer}",
        ]
        self.launch(command, self.endpoint + "/health", lambda body: b"true" in body)
        return self

    def value(self, key: str, prefix: str = "/holdfast/default/") -> bytes:
        """The value of a Holdfast key; empty if there is none."""
        asked = {"key": base64.b64encode(f"{prefix}{key}".encode()).decode()}
        request = urllib.request.Request(self.endpoint + "/v3/kv/range", json.dumps(asked).encode())
        with urllib.request.urlopen(request, timeout=30) as answer:
            found = json.load(answer).get("kvs", [])
        return base64.b64decode(found[0]["value"]) if found else b""

    def keys(self) -> list[dict]:
        """All keys with their values and revisions, except those that expire."""
        asked = {"key": "AA==", "range_end": "AA=="}
        request = urllib.request.Request(self.endpoint + "/v3/kv/range", json.dumps(asked).encode())
        with urllib.request.urlopen(request, timeout=30) as answer:
            return [found for found in json.load(answer).get("kvs", []) if "lease" not in found]

    def put(self, key: str, value: str | bytes) -> None:
        """Puts a key, which has no prefix."""
        value = value.encode() if isinstance(value, str) else value
        asked = {"key": base64.b64encode(key.encode()).decode(), "value": base64.b64encode(value).decode()}
        request = urllib.request.Request(self.endpoint + "/v3/kv/put", json.dumps(asked).encode())
        urllib.request.urlopen(request, timeout=30).close()


def trust_one_authority(folder: Path) -> dict[str, str]:
    """The environment of a process that uses no public certificate authority.

    Each client of a bucket reads all those of the machine, which is a third of the start of a debug build. It needs one.
    """
    file = folder / "authority.pem"
    file.write_text(re.search(r"-+BEGIN.*?END CERTIFICATE-+\n", certifi.contents(), re.DOTALL)[0])
    return {"SSL_CERT_FILE": str(file), "SSL_CERT_DIR": ""}


class Node(Server):
    """One `holdfast server` process."""

    def __init__(self, cluster: Cluster, name: str, zone: int, roles: str):
        env = cluster.s3.env() | {
            # There are many processes on one machine, so each gets little memory.
            "HOLDFAST_CHANNELS": "2",
            "HOLDFAST_MEMORY_BUDGET": "512MiB",
            # There is no load balancer that must notice a stopping proxy.
            "HOLDFAST_SHUTDOWN_DELAY": "0s",
            "HOLDFAST_LOG_NODE__JOURNAL__FILE_BYTES": str(16 << 20),
            "HOLDFAST_QUORUM_WAL__SEGMENT_BYTES": str(8 << 20),
            # The disk of this machine may be nearly full. That is not tested here.
            "HOLDFAST_LOG_NODE__FREE_PERCENT_LOW": "0",
            "HOLDFAST_LOG_NODE__FREE_PERCENT_MIN": "0",
            "HOLDFAST_LOG_NODE__JOURNAL__RESERVE_PERCENT": "0",
        }
        super().__init__(cluster.folder / name, cluster.folder / f"{name}.log", env=env)
        self.etcd = cluster.etcd.endpoint
        self.name, self.zone, self.roles = name, f"zone-{zone}", roles
        self.log_port, self.rpc_port = free_port(), free_port()

    def has(self, role: str) -> bool:
        """Whether it has this role."""
        return role in self.roles.split(",") or self.roles == "all"

    def command(self) -> list[str]:
        """The command line."""
        command = [
            str(self.binary or find_binary()),
            "server",
            *("--roles", self.roles),
            *("--node", self.name),
            *("--zone", self.zone),
            *("--etcd", self.etcd),
            *("--data-dir", str(self.data_dir)),
            *("--http-address", f"127.0.0.1:{self.http_port}"),
        ]
        if self.has("log-node"):
            command += ["--log-node-address", f"127.0.0.1:{self.log_port}"]
        if self.roles != "log-node":
            command += ["--rpc-address", f"127.0.0.1:{self.rpc_port}"]
        if self.has("proxy"):
            command += ["--grpc-address", self.grpc_address]
        return command + self.args

    def state(self) -> str:
        """The answer of its readiness check: `ready`, or the reason why not."""
        try:
            return self.get("/readyz")[1].strip().removeprefix("not ready: ")
        except OSError as error:
            return f"no answer: {error}"


#: One process per role. Roles that must survive a failure have two processes, in two zones.
SEPARATE_ROLES = (
    *(("log", zone, "log-node") for zone in (1, 2, 3)),
    *(("coordinator", zone, "coordinator") for zone in (1, 2)),
    *(("stream", zone, "stream-node") for zone in (1, 2)),
    *(("query", zone, "query-node") for zone in (1, 2)),
    ("worker", 3, "worker"),
    *(("proxy", zone, "proxy") for zone in (1, 2)),
)
#: Three machines with all roles each.
ALL_ROLES = tuple(("server", zone, "all") for zone in (1, 2, 3))


class Cluster:
    """Holdfast processes with the given roles, with the etcd and the object store that they need."""

    def __init__(self, folder: Path, layout: tuple[tuple[str, int, str], ...]):
        self.folder = folder
        self.etcd = Etcd(folder)
        self.s3 = S3(folder)
        self.nodes = [Node(self, f"{name}-{zone}", zone, roles) for name, zone, roles in layout]

    def __getitem__(self, name: str) -> Node:
        """The node with this name."""
        return next(node for node in self.nodes if node.name == name)

    def with_role(self, role: str) -> list[Node]:
        """The nodes with this role."""
        return [node for node in self.nodes if node.has(role)]

    def start(self) -> Cluster:
        """Starts everything and waits until the cluster is ready."""
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(lambda companion: companion.start(), (self.etcd, self.s3)))
        self.start_missing()
        return self

    def start_missing(self) -> None:
        """Starts the processes that are not running, and waits until every node is ready."""
        stopped = [node for node in self.nodes if not node.running()]
        for node in stopped:
            node.process = None
        with ThreadPoolExecutor(max(1, len(stopped))) as pool:
            list(pool.map(lambda node: node.start(90), stopped))
        wait_until("every node is ready", lambda: set(self.states().values()) == {"ready"}, timeout=90)

    def states(self) -> dict[str, str]:
        """The readiness of each node."""
        return {node.name: node.state().splitlines()[0] for node in self.nodes}

    def owner(self, channel: int = 0) -> Node:
        """The stream-node that last claimed this channel."""
        holder = self.etcd.value(f"channel/{channel:020}/epoch")
        return next(node for node in self.with_role("stream-node") if holder.endswith(node.name.encode()))

    def settle_channels(self) -> None:
        """Waits until each channel is open on the node where it stays.

        A node that has started takes its channels some seconds after it is ready, and needs etcd to finish that.
        """

        def is_settled() -> bool:
            rebalanced = run_holdfast("ctl", "--etcd", self.etcd.endpoint, "rebalance", "--json")
            if rebalanced.returncode != 0 or json.loads(rebalanced.stdout)["moves"]:
                return False
            states = {node: json.loads(node.get("/status")[1])["channels"] for node in self.with_role("stream-node")}
            parts = {(node, each["channel"]): each["part"] for node, channels in states.items() for each in channels}
            # In a new cluster, nobody may have claimed a channel yet.
            owned = {channel for (_, channel), part in parts.items() if part == "owner"}
            return bool(parts) and all(
                channel in owned and parts.get((self.owner(channel), channel)) == "owner" for _, channel in parts
            )

        wait_until("no channel is moving", is_settled, timeout=90)

    def active_coordinator(self) -> Node:
        """The coordinator that was elected last."""
        holder = self.etcd.value("coordinator/active").rsplit(b"/", 1)[0].decode()
        return self[holder]

    def stop(self) -> None:
        """Kills all processes and deletes their data. Logs are kept."""
        for node in self.nodes:
            if node.running():
                node.kill9()
        self.s3.stop()
        self.etcd.stop()
        for folder in [*(node.data_dir for node in self.nodes), self.etcd.data_dir]:
            shutil.rmtree(folder, ignore_errors=True)


#: By default an owner that gets no processor for 300 ms loses its channels, and watches ask etcd twice a second
#: whether they should move to another member. Here the machine is busy, and etcd has one member.
PATIENT = {"HOLDFAST_QUORUM_WAL__HEARTBEAT_INTERVAL": "150ms", "HOLDFAST_ETCD__WATCH_SILENCE_MAX": "5s"}


@contextmanager
def run_cluster(
    folder: Path,
    layout: tuple[tuple[str, int, str], ...],
    servers: list[Server],
    prepare=lambda cluster: None,
    *,
    patient: bool = True,
) -> Iterator[Cluster]:
    """Runs a cluster during the `with` block. The logs of `servers` are shown when a test fails.

    `prepare` can change the cluster before it starts. Unless it is `patient`, it detects failures as by default.
    """
    running = Cluster(folder, layout)
    env = trust_one_authority(folder) | (PATIENT if patient else {})
    for node in running.nodes:
        node.env |= env
    prepare(running)
    servers.extend(running.nodes)
    try:
        yield running.start()
    finally:
        for node in running.nodes:
            servers.remove(node)
        running.stop()


class SharedFolder:
    """A folder in which all processes of a cluster keep their objects, in place of an S3 server."""

    def __init__(self, path: Path):
        self.path = path

    def env(self) -> dict[str, str]:
        """The settings of a process that uses it."""
        return {"HOLDFAST_STORE__KIND": "local", "HOLDFAST_STORE__PATH": str(self.path)}

    def start(self) -> None:
        """It needs no process."""

    def stop(self) -> None:
        """It needs no process."""


def share_folder(cluster: Cluster) -> None:
    """Prepares a cluster as the archives of releases have it: nodes `n1`, `n2`, … and their objects in a folder."""
    cluster.s3 = SharedFolder(cluster.folder / "objects")
    for number, node in enumerate(cluster.nodes, 1):
        node.name, node.zone, node.data_dir = f"n{number}", f"z{number}", cluster.folder / f"n{number}"
        node.env = {k: v for k, v in node.env.items() if "S3" not in k} | cluster.s3.env()
