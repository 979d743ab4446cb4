"""The processes under test, what they have used, and their quotas."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from cgroup import cpu_limited
from cluster import Cluster, Node, SharedFolder
from server import Server, cpu_seconds

CALLS = re.compile(r"^holdfast_(?:node_rpc_calls|log_node_requests)_total\S* (\S+)$", re.MULTILINE)


class Usage(NamedTuple):
    """CPU time of a process, and the calls that it got from others."""

    seconds: float
    calls: float


class Deployment:
    """A cluster with a folder as its object store and without a scrub, or a standalone server."""

    def __init__(self, binary: Path, folder: Path, logs: Path, channels: int):
        self.binary, self.folder, self.logs, self.channels = binary, folder, logs, channels
        self.imports = folder / "imports"
        self.imports.mkdir()
        self.cluster = Cluster(folder, ())
        self.cluster.s3 = SharedFolder(folder / "objects")
        self.alone: Server | None = None

    @property
    def entry(self) -> Server:
        """The process that clients call."""
        return self.alone or self.cluster.with_role("proxy")[0]

    @property
    def ports(self) -> list[int]:
        """Those of all proxies, over which a load balancer would spread the clients."""
        return [it.grpc_port for it in ([self.alone] if self.alone else self.cluster.with_role("proxy"))]

    def start_standalone(self) -> None:
        self.alone = Server(self.folder / "data", self.logs / "standalone.log")
        self.alone.binary = self.binary
        self.alone.start()

    def start_combined(self) -> None:
        """Three nodes with all roles."""
        self.grow("all", 3)
        self.cluster.start()

    def start_separate(self, stream_nodes: int = 2, workers: int = 0) -> None:
        """A process for each role. Without `workers`, the coordinator is the worker too."""
        counts = {"log-node": 3, "stream-node": stream_nodes, "query-node": 1, "proxy": 1, "worker": workers}
        counts["coordinator" if workers else "coordinator,worker"] = 1
        for roles, count in counts.items():
            self.grow(roles, count)
        self.cluster.start()

    def grow(self, roles: str, count: int) -> None:
        """Adds nodes with these roles until there are this many. Does not start them."""
        for number in range(sum(node.roles == roles for node in self.cluster.nodes), count):
            # There is one proxy, and it prefers the query-nodes of its zone.
            zone = 0 if roles == "query-node" else number % 3
            node = Node(self.cluster, f"{roles.split(',')[0]}-{number + 1}", zone, roles)
            node.binary, node.log = self.binary, self.logs / node.log.name
            node.env = {key: value for key, value in node.env.items() if "PERCENT" in key or "STORE" in key} | {
                "HOLDFAST_CHANNELS": str(self.channels),
                "HOLDFAST_IMPORT__LOCATION": str(self.imports),
                # A short run takes the path of a large import too.
                "HOLDFAST_IMPORT__DIRECT_BYTES_MIN": str(1 << 20),
                # The scrub's work would count as that of the calls, or as their background.
                "HOLDFAST_SCRUB__INTERVAL": "0s",
                "HOLDFAST_SCRUB__QUICK_INTERVAL": "0s",
            }
            self.cluster.nodes.append(node)

    def cpu(self) -> dict[str, float]:
        """CPU time of each process so far."""
        if self.alone:
            return {"standalone": self.alone.cpu_seconds()}
        used = {node.name: node.cpu_seconds() for node in self.cluster.nodes}
        return used | {"etcd": cpu_seconds(self.cluster.etcd.process.pid)}

    def calls(self) -> dict[str, float]:
        """Internal calls that each node has received so far."""
        return {node.name: sum(map(float, CALLS.findall(node.get("/metrics")[1]))) for node in self.cluster.nodes}

    @contextmanager
    def usage(self) -> Iterator[dict[str, Usage]]:
        """Yields a dictionary that is filled when the block ends. The cost of reading metrics stays out of it."""
        used: dict[str, Usage] = {}
        calls, cpu = self.calls(), self.cpu()
        yield used
        cpu_after, calls_after = self.cpu(), self.calls()
        for name, before in cpu.items():
            used[name] = Usage(cpu_after[name] - before, calls_after.get(name, 0) - calls.get(name, 0))

    @contextmanager
    def quotas(self, cores: float, roles: Sequence[str]) -> Iterator[None]:
        """Limits each node with one of these roles, unless `cores` is 0."""
        with ExitStack() as stack:
            try:
                for node in self.cluster.nodes:
                    if cores and any(node.has(role) for role in roles):
                        stack.enter_context(cpu_limited(node.process.pid, cores))
            except OSError as error:
                raise SystemExit(f"no cgroup with a quota: {error}. Run as root, or with --quota 0") from error
            yield


@contextmanager
def deployment(binary: Path, out: Path, channels: int = 2) -> Iterator[Deployment]:
    """A deployment that is not started yet. After the block, only its logs are left."""
    with tempfile.TemporaryDirectory(dir=out) as folder:
        made = Deployment(binary, Path(folder), out, channels)
        try:
            yield made
        finally:
            if made.alone and made.alone.running():
                made.alone.kill9()
            made.cluster.stop()
