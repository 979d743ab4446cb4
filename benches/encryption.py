"""Measures what encryption at rest adds to inserts, warm searches and a cold search, beside a plain server.

    pip install -r tests/requirements.txt
    python benches/encryption.py --bin target/release/holdfast

Both servers store their objects in one mock of S3. They take turns, and a share is the median over the rounds. CPU time
is that of the server. Inserts include the archive, and their flush, which encrypts the rows a second time. For the cold
search, the requests for segment and index files are counted, from a start with an empty cache to the first answer.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import random
import shutil
import statistics
import sys
import tempfile
import time
from pathlib import Path

from pymilvus import MilvusClient

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/e2e/support"))

import access
import inserts
from build_kind import require_release_build
from markers import key_file
from s3 import S3, S3Proxy
from server import Server

LOADS = (inserts.Load(rows=1, requests=300, clients=8), inserts.Load(rows=1_000, requests=10, clients=2))
#: Seconds until the last insert is in the archive. Without this wait, chance decides how much of that work counts.
ARCHIVED_AFTER = 0.8


def insert_cost(server: Server, load: inserts.Load, body: bytes, dim: int) -> float:
    """Microseconds of CPU time for each row."""
    with contextlib.closing(MilvusClient(server.uri)) as client:
        inserts.create(client, dim)
        before = server.cpu_seconds()
        asyncio.run(inserts.send(server.grpc_address, load, body))
        client.flush(inserts.COLLECTION)
        time.sleep(ARCHIVED_AFTER)
        spent = server.cpu_seconds() - before
        client.drop_collection(inserts.COLLECTION)
    return float(spent / (load.rows * load.requests) * 1e6)


def cold_requests(server: Server, s3: S3, dim: int) -> int:
    """Restarts the server without its cache, and searches once."""
    with contextlib.closing(MilvusClient(server.uri)) as client:
        client.release_collection(access.COLLECTION)
        client.alter_collection_properties(access.COLLECTION, {"warmup": "disable"})
    server.stop()
    shutil.rmtree(server.data_dir / "cache")
    proxy = S3Proxy(s3)
    server.env |= s3.behind(proxy)
    with contextlib.closing(MilvusClient(server.start().uri, dedicated=True)) as client:
        client.load_collection(access.COLLECTION)
        client.search(access.COLLECTION, [[0.5] * dim], limit=10)
    count = sum(method == "GET" and ("/data/" in path or "/idx/" in path) for method, path in proxy.requests)
    server.stop()
    proxy.stop()
    return count


def print_row(what: str, plain: list[float], encrypted: list[float]) -> None:
    """Prints the medians of the rounds."""
    added = statistics.median(ours / theirs - 1 for ours, theirs in zip(encrypted, plain, strict=True))
    print(f"| {what} | {statistics.median(plain):,.1f} | {statistics.median(encrypted):,.1f} | {added:+.1%} |")


def compare(servers: list[Server], s3: S3, options: argparse.Namespace) -> None:
    """Prints the table for a plain and an encrypted server."""
    turns = [(turn + step) % 2 for turn in range(options.rounds) for step in (0, 1)]
    print("| | plain | encrypted | share |\n|---|---:|---:|---:|")
    measured = [access.Measured("", it.uri, None, it.process.pid) for it in servers if it.process]
    for it in measured:
        access.fill(it, options.rows, options.dim)
    chance = random.Random(2)
    searches = [access.search(options.dim, chance) for _ in range(access.QUERIES)]
    for turn in turns:
        access.measure(measured[turn], searches)
    print_row("warm search, us of CPU", measured[0].processor, measured[1].processor)
    for load in LOADS:
        body = inserts.request(load.rows, options.dim)
        costs: list[list[float]] = [[], []]
        for turn in turns:
            costs[turn].append(insert_cost(servers[turn], load, body, options.dim))
        print_row(f"inserts of {load.rows:,}, us of CPU per row", costs[0], costs[1])
    plain, encrypted = (cold_requests(server, s3, options.dim) for server in servers)
    print_row("cold search, requests", [plain], [encrypted])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--bin", type=Path, required=True, help="the holdfast binary")
    parser.add_argument("--rounds", type=int, default=20, help="times that everything is measured")
    parser.add_argument("--rows", type=int, default=20_000, help="rows that are searched, a multiple of 1,000")
    parser.add_argument("--dim", type=int, default=384, help="dimensions of the vectors")
    options = parser.parse_args()
    require_release_build(options.bin)
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="encryption-")))
        stack.enter_context(inserts.binary(options.bin.absolute()))
        s3 = S3(folder).start()
        stack.callback(s3.stop)
        servers = [Server(folder / it, folder / f"{it}.log", env=s3.env(prefix=it)) for it in ("plain", "encrypted")]
        servers[1].env |= key_file(folder / "root.key")
        try:
            compare([server.start() for server in servers], s3, options)
        finally:
            for server in filter(Server.running, servers):
                server.kill9()


if __name__ == "__main__":
    main()
