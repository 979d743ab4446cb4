"""Measures what authentication and TLS add to a search, and how soon a change of privileges counts on every proxy.

    pip install -r tests/requirements.txt
    python benches/access.py --bin target/release/holdfast cost
    python benches/access.py --bin target/release/holdfast changes

`cost` runs three servers with the same rows: open to all, with a login, and with a login and TLS. They get the same
searches on one connection, several at a time. The measurements alternate (`--rounds`), so that load from other programs
affects all. The share is the median of the rounds, each compared with the open server in the same round. CPU time
is that of the server, as the kernel counts it, without what it needs when it is idle; latency includes the client.

`changes` runs a cluster with several proxies. One of them grants a privilege and takes it away again, while a client of
each proxy asks all the time whether it has the privilege. Measured is the time from the answer to the change until the
last proxy acts accordingly. `--users` makes more users first, because every proxy reads all of them after a change.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import os
import platform
import random
import statistics
import struct
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
from pymilvus import MilvusClient
from pymilvus.grpc_gen import common_pb2, milvus_pb2, milvus_pb2_grpc

PROJECT = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(PROJECT / "tests/e2e/support"))

from build_kind import require_release_build  # noqa: E402
from certificates import write_certificates  # noqa: E402 - found by the line above
from channel import open_channel  # noqa: E402
from cluster import Cluster  # noqa: E402
from inserts import binary  # noqa: E402
from server import Server, cpu_seconds, wait_until  # noqa: E402

COLLECTION = "access"
PASSWORD = "a-password-for-measuring"
LOGIN = {"HOLDFAST_AUTH__ENABLED": "true", "HOLDFAST_AUTH__ROOT_PASSWORD": PASSWORD}
#: Searches of each server in a round, and how many of them are under way at a time.
QUERIES, CLIENTS = 200, 8
#: Seconds for which servers are measured without searches.
IDLE = 5
#: Connections that are opened in each round.
CONNECTIONS = 20


@dataclasses.dataclass
class Measured:
    """A running server, and the medians of each round in microseconds."""

    name: str
    uri: str
    ca: Path | None
    pid: int
    #: CPU time of each second without searches.
    idle: float = 0.0
    processor: list[float] = dataclasses.field(default_factory=list)
    latency: list[float] = dataclasses.field(default_factory=list)
    connection: list[float] = dataclasses.field(default_factory=list)


# ---- what a search costs -------------------------------------------------------------------------------


@contextlib.contextmanager
def servers(folder: Path) -> Iterator[list[Measured]]:
    """Starts the three servers."""
    certs = write_certificates(folder / "certs")
    tls = {"HOLDFAST_TLS__CERT_FILE": str(certs / "server.pem"), "HOLDFAST_TLS__KEY_FILE": str(certs / "server.key")}
    with contextlib.ExitStack() as stack:
        started = []
        for name, settings in (("open", {}), ("login", LOGIN), ("login, TLS", LOGIN | tls)):
            server = Server(folder / name, folder / f"{name}.log", env=settings).start()
            stack.callback(server.stop)
            scheme, login = "https" if "TLS" in name else "http", f"root:{PASSWORD}@" if settings else ""
            uri = f"{scheme}://{login}{server.grpc_address}"
            assert server.process is not None
            started.append(Measured(name, uri, certs / "ca.pem" if "TLS" in name else None, server.process.pid))
        yield started


def fill(server: Measured, rows: int, dim: int) -> None:
    """Makes a collection with an index."""
    trusted = {"server_pem_path": str(server.ca)} if server.ca else {}
    client, chance = MilvusClient(server.uri, **trusted), random.Random(1)
    index = client.prepare_index_params()
    index.add_index("vector", index_type="HNSW", metric_type="L2", params={"M": 16, "efConstruction": 200})
    client.create_collection(COLLECTION, dimension=dim, metric_type="L2")
    for start in range(0, rows, 1_000):
        vectors = ([chance.random() for _ in range(dim)] for _ in range(1_000))
        client.insert(COLLECTION, [{"id": start + i, "vector": vector} for i, vector in enumerate(vectors)])
    client.flush(COLLECTION)
    wait_until(
        "the index is built",
        lambda: not client.describe_index(COLLECTION, "vector")["pending_index_rows"],
        timeout=3600,
        interval=0.1,
    )
    client.refresh_load(COLLECTION)
    client.close()


def search(dim: int, chance: random.Random) -> bytes:
    """A search for the ten nearest rows."""
    vector = struct.pack(f"<{dim}f", *(chance.random() for _ in range(dim)))
    placeholder = common_pb2.PlaceholderValue(tag="$0", type=common_pb2.FloatVector, values=[vector])
    parameters = {"anns_field": "vector", "topk": "10", "metric_type": "L2", "params": '{"ef": 64}'}
    request = milvus_pb2.SearchRequest(
        collection_name=COLLECTION,
        dsl_type=common_pb2.BoolExprV1,
        placeholder_group=common_pb2.PlaceholderGroup(placeholders=[placeholder]).SerializeToString(),
        search_params=[common_pb2.KeyValuePair(key=key, value=value) for key, value in parameters.items()],
        nq=1,
        consistency_level=common_pb2.Bounded,
    )
    return bytes(request.SerializeToString())


def measure(server: Measured, searches: list[bytes]) -> None:
    """Sends the searches, and opens some connections."""
    with open_channel(server.uri, server.ca) as channel, ThreadPoolExecutor(CLIENTS) as clients:
        call = channel.unary_unary(
            "/milvus.proto.milvus.MilvusService/Search", response_deserializer=milvus_pb2.SearchResults.FromString
        )

        def timed(body: bytes) -> float:
            sent = time.perf_counter()
            answer = call(body)
            if answer.status.code or len(answer.results.scores) != 10:
                raise RuntimeError(f"the search failed: {answer.status}")
            return time.perf_counter() - sent

        timed(searches[0])
        began, before = time.perf_counter(), cpu_seconds(server.pid)
        latencies = list(clients.map(timed, searches))
        spent = cpu_seconds(server.pid) - before - server.idle * (time.perf_counter() - began)
    server.processor.append(spent / len(searches) * 1e6)
    server.latency.append(statistics.median(latencies) * 1e6)
    opened = []
    for _ in range(CONNECTIONS):
        sent = time.perf_counter()
        # Otherwise gRPC uses a connection that is open already.
        with open_channel(server.uri, server.ca, use_local_subchannel_pool=1) as channel:
            milvus_pb2_grpc.MilvusServiceStub(channel).GetVersion(milvus_pb2.GetVersionRequest())
        opened.append(time.perf_counter() - sent)
    server.connection.append(statistics.median(opened) * 1e6)


def cost(options: argparse.Namespace, folder: Path) -> None:
    """Prints a table with one row for each server."""
    chance = random.Random(2)
    searches = [search(options.dim, chance) for _ in range(QUERIES)]
    with servers(folder) as running:
        for server in running:
            fill(server, options.rows, options.dim)
        for server in running:
            before = cpu_seconds(server.pid)
            time.sleep(IDLE)
            server.idle = (cpu_seconds(server.pid) - before) / IDLE
        for turn in range(options.rounds):
            for server in running if turn % 2 == 0 else running[::-1]:
                measure(server, searches)
    print(f"\n{options.rows:,} rows with {options.dim} dimensions, {options.rounds} rounds of {QUERIES} searches")
    print("\n| | processor, us | share | latency, us | share | new connection, us |\n|---|---:|---:|---:|---:|---:|")
    for server in running:
        cells = [server.name]
        for own, first in ((server.processor, running[0].processor), (server.latency, running[0].latency)):
            added = statistics.median(mine / other - 1 for mine, other in zip(own, first, strict=True))
            cells += [f"{statistics.median(own):,.0f}", f"{added:+.1%}"]
        print(f"| {' | '.join(cells)} | {statistics.median(server.connection):,.0f} |")


# ---- how soon a change counts --------------------------------------------------------------------------


class Reader(threading.Thread):
    """Asks a proxy all the time whether its user may know the collection, and notes when the answer changes."""

    def __init__(self, uri: str):
        super().__init__(daemon=True)
        self._service = milvus_pb2_grpc.MilvusServiceStub(open_channel(uri))
        self.may, self.since, self.ended = self._ask(), 0.0, False

    def _ask(self) -> bool:
        try:
            answer = self._service.DescribeCollection(milvus_pb2.DescribeCollectionRequest(collection_name=COLLECTION))
        except grpc.RpcError as refused:
            if refused.code() == grpc.StatusCode.PERMISSION_DENIED:
                return False
            raise
        return not answer.status.code

    def run(self) -> None:
        """Asks until `ended` is set."""
        while not self.ended:
            may = self._ask()
            if may != self.may:
                self.since, self.may = time.perf_counter(), may


def changes(options: argparse.Namespace, folder: Path) -> None:
    """Prints how long grants and their revocations took."""
    others = ("server", 1, "coordinator,stream-node,query-node,worker")
    proxies = (("proxy", number, "proxy") for number in range(1, options.proxies + 1))
    cluster = Cluster(folder, (*(("log", zone, "log-node") for zone in (1, 2, 3)), others, *proxies))
    for node in cluster.nodes:
        node.env |= LOGIN
    took: dict[str, list[float]] = {"granted": [], "revoked": []}
    try:
        cluster.start()
        addresses = [proxy.grpc_address for proxy in cluster.with_role("proxy")]
        root = MilvusClient(f"http://root:{PASSWORD}@{addresses[0]}")
        root.create_collection(COLLECTION, dimension=2)
        root.create_user("reader", PASSWORD)
        root.create_role("readers")
        root.grant_role("reader", "readers")
        for number in range(options.users):
            root.create_user(f"user_{number}", PASSWORD)
        readers = [Reader(f"http://reader:{PASSWORD}@{address}") for address in addresses]
        for reader in readers:
            reader.start()
        for turn in range(2 * options.changes):
            what, change = ("revoked", root.revoke_privilege_v2) if turn % 2 else ("granted", root.grant_privilege_v2)
            change("readers", "CollectionReadOnly", COLLECTION, db_name="default")
            answered = time.perf_counter()
            wait_until(
                f"every proxy knows what was {what}", lambda: len({r.may for r in readers} | {turn % 2 == 0}) == 1
            )
            took[what].append(max(0.0, max(reader.since for reader in readers) - answered))
        for reader in readers:
            reader.ended = True
            reader.join()
        root.close()
    finally:
        cluster.stop()
    print(
        f"\n| on all of {options.proxies} proxies, {options.users + 2} users, ms | median | slowest of {options.changes} |\n|---|---:|---:|"
    )
    for what, seconds in took.items():
        print(f"| {what} | {statistics.median(seconds) * 1e3:.1f} | {max(seconds) * 1e3:.1f} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--bin", type=Path, required=True, help="the holdfast binary")
    parser.add_argument("--scratch", type=Path, help="where the servers keep their data (a temporary folder)")
    measured = parser.add_subparsers(required=True)
    of_search = measured.add_parser("cost", help="what authentication and TLS add to a search")
    of_search.add_argument("--rounds", type=int, default=60, help="times that everything is measured")
    of_search.add_argument("--rows", type=int, default=20_000, help="rows of the collection, a multiple of 1,000")
    of_search.add_argument("--dim", type=int, default=384, help="dimensions of the vectors")
    of_search.set_defaults(run=cost)
    of_change = measured.add_parser("changes", help="how soon a change of privileges counts on every proxy")
    of_change.add_argument("--proxies", type=int, default=4)
    of_change.add_argument("--changes", type=int, default=200, help="grants, and as many revocations")
    of_change.add_argument("--users", type=int, default=0, help="further users")
    of_change.set_defaults(run=changes)
    options = parser.parse_args()
    require_release_build(options.bin)
    print(f"{platform.machine()}, {os.cpu_count()} cores, load {os.getloadavg()[0]:.1f} before")
    with tempfile.TemporaryDirectory(prefix="access-", dir=options.scratch) as folder, binary(options.bin.resolve()):
        options.run(options, Path(folder))


if __name__ == "__main__":
    main()
