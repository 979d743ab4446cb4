"""Measures the searches of one database while another saturates the server with its own.

    pip install -r tests/requirements.txt
    python benches/tenants.py --bin target/release/holdfast

The quiet tenant sends one search at a time, with random pauses. The busy one keeps `--connections` searches under way,
from another process. Rounds with and without it alternate, so that load from other programs affects both. The target
is a p99 of at most three times what it is alone. A missed target is marked, and fails nothing.
"""

from __future__ import annotations

import argparse
import contextlib
import multiprocessing
import os
import random
import selectors
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import numpy as np
from pymilvus import DataType, MilvusClient
from pymilvus.client.prepare import Prepare
from pymilvus.grpc_gen import milvus_pb2

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/e2e/support"))

from build_kind import require_release_build
from figures import record
from server import Server
from servers.http2 import Connection, message

SEARCH = "/milvus.proto.milvus.MilvusService/Search"
DIM, LIMIT = 128, 10
QUIET_ROWS = 5_000
#: The rows and the query vectors of the busy tenant's searches. The first kind runs on async threads.
LOADS = {"short": (5_000, 1), "medium": (50_000, 1), "long": (50_000, 30)}
PAUSE_SECONDS = 0.003
FACTOR_MAX = 3


def prepare(server: Server, database: str, rows: int, queries: int) -> bytes:
    """Fills a database, and returns a search in it. Searches are exact, so no index is built meanwhile."""
    vectors = np.random.default_rng(1).random((rows, DIM), dtype=np.float32)
    with contextlib.closing(MilvusClient(server.uri, dedicated=True)) as client:
        client.create_database(database)
        client.use_database(database)
        schema, index = client.create_schema(), client.prepare_index_params()
        schema.add_field("id", DataType.INT64, is_primary=True, auto_id=True)
        schema.add_field("vector", DataType.FLOAT_VECTOR, dim=DIM)
        index.add_index("vector", index_type="FLAT", metric_type="L2")
        client.create_collection("c", schema=schema, index_params=index)
        client.insert("c", [{"vector": vector} for vector in vectors])
        client.flush("c")
    request = Prepare.search_requests_with_expr(
        collection_name="c", data=vectors[:queries].tolist(), anns_field="vector", param={}, limit=LIMIT
    )
    request.db_name = database
    return message(request.SerializeToString())


def check(answer: bytes) -> None:
    found = milvus_pb2.SearchResults.FromString(answer)
    if set(found.results.topks) != {LIMIT}:
        raise RuntimeError(f"a search has failed: {found.status.reason}")


def saturate(port: int, request: bytes, connections: int, seconds: float) -> float:
    """Returns the searches per second, once the last one is answered."""
    with selectors.DefaultSelector() as selector:
        for _ in range(connections):
            connection = Connection(port, SEARCH)
            selector.register(connection, selectors.EVENT_READ, connection)
            connection.send(request)
        until, answered = time.monotonic() + seconds, 0
        while selector.get_map():
            for key, _ in selector.select():
                if (answer := key.data.receive()) is None:
                    continue
                check(answer)
                if time.monotonic() < until:
                    answered += 1
                    key.data.send(request)
                else:
                    selector.unregister(key.data)
                    key.data.close()
    return answered / seconds


def latencies(port: int, request: bytes, seconds: float) -> list[float]:
    """In milliseconds."""
    found, until = [], time.monotonic() + seconds
    with contextlib.closing(Connection(port, SEARCH)) as connection:
        while (began := time.monotonic()) < until:
            connection.send(request)
            while (answer := connection.receive()) is None:
                pass
            found.append(1e3 * (time.monotonic() - began))
            check(answer)
            time.sleep(random.expovariate(1 / PAUSE_SECONDS))
    return found


def measure(server: Server, args: argparse.Namespace) -> None:
    """Prints a table."""
    port = int(server.grpc_address.rsplit(":", 1)[1])
    quiet = prepare(server, "quiet", QUIET_ROWS, 1)
    print("| busy tenant's searches | per second alone | shared | quiet p50, p99 alone (ms) | shared | factor of p99 |")
    print("|---|---|---|---|---|---|")
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as other:
        for name in args.loads:
            load = (port, prepare(server, name, *LOADS[name]), args.connections, args.seconds)
            # The first run warms up, and outlasts the sharing with the tenant before.
            unshared = [other.submit(saturate, *load).result() for _ in range(2)][-1]
            alone, shared, rates = [], [], []
            for _ in range(args.rounds):
                alone += latencies(port, quiet, args.seconds)
                busy = other.submit(saturate, *load)
                shared += latencies(port, quiet, args.seconds)
                rates.append(busy.result())
            before, after = (np.percentile(times, [50, 99]) for times in (alone, shared))
            factor = after[1] / before[1]
            verdict = f"{factor:.1f}" + (", missed" if factor > FACTOR_MAX else "")
            record(f"{name}: busy alone, searches/s", unshared)
            record(f"{name}: busy shared, searches/s", float(np.mean(rates)))
            record(f"{name}: quiet alone, p99 ms", before[1])
            record(f"{name}: quiet shared, p99 ms", after[1])
            shown = " | ".join(f"{p50:.2f}, {p99:.2f}" for p50, p99 in (before, after))
            print(f"| {name} | {unshared:.0f} | {np.mean(rates):.0f} | {shown} | {verdict} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bin", type=Path, required=True)
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=list(LOADS))
    parser.add_argument("--connections", type=int, default=64)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=4, help="of each measurement")
    args = parser.parse_args()
    require_release_build(args.bin)
    os.environ["HOLDFAST_BIN"] = str(args.bin.resolve())
    with tempfile.TemporaryDirectory() as folder:
        server = Server(Path(folder) / "data", Path(folder) / "log").start()
        try:
            measure(server, args)
        finally:
            server.kill9()


if __name__ == "__main__":
    main()
