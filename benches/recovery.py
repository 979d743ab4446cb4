"""Measures backups and the recovery from a bucket with a large collection.

    pip install -r tests/requirements.txt
    python benches/recovery.py --bin target/release/holdfast [--rows N]

A standalone server keeps its objects in SeaweedFS on this machine, or with `--store folder` in a folder. It is backed
up and killed, and a server with an empty data directory takes over. The exit code is 1 if that one has other rows or
finds other hits.
"""

from __future__ import annotations

import argparse
import contextlib
import hashlib
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
from pymilvus import DataType, MilvusClient
from pymilvus.client.utils import check_status
from pymilvus.grpc_gen import milvus_pb2

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE / "ann"), str(HERE.parent / "tests" / "e2e")]

import bulk  # noqa: E402 - found by the line above
import sets  # noqa: E402
from backups import Operator  # noqa: E402
from s3 import BUCKET, SeaweedFS  # noqa: E402
from server import Server, run_holdfast, wait_until  # noqa: E402

NAME = "large"
BATCH = 10_000


@contextlib.contextmanager
def timed(what: str) -> Iterator[None]:
    """Prints how long the block took."""
    began = time.monotonic()
    yield
    print(f"{what}: {time.monotonic() - began:.2f} s", flush=True)


def fill(client: MilvusClient, operator: Operator, base: np.ndarray) -> None:
    """Inserts, flushes and indexes the rows, with backups by reference on the way."""
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=base.shape[1])
    client.create_collection(NAME, schema=schema, properties={"collection.autocompaction.enabled": "false"})
    flushed = 0
    for end in (len(base) * 9 // 10, len(base)):
        for first in range(flushed, end, BATCH):
            bulk.insert(client, NAME, first, base[first : min(end, first + BATCH)])
        with timed(f"backup by reference, {end - flushed:,} of {end:,} rows not flushed"):
            operator.run("backup", "create", f"at-{end}")
        client.flush(NAME)
        flushed = end
    index = client.prepare_index_params()
    index.add_index("v", index_type="HNSW", metric_type="L2", params={"M": 16, "efConstruction": 24})
    client.create_index(NAME, index)
    wait_until("the index is built", lambda: not client.describe_index(NAME, "v")["pending_index_rows"], 3_600)
    client.load_collection(NAME)
    with timed("backup by reference, all rows flushed and indexed"):
        operator.run("backup", "create", "flushed")


def hits(client: MilvusClient, queries: np.ndarray) -> list[list[int]]:
    """The keys of the ten nearest rows of each query."""
    return [list(found.ids) for found in client.search(NAME, list(queries), limit=10)]


def hash_of_rows(client: MilvusClient, rows: int) -> str:
    """A hash over all keys and vectors, as the server returns them."""
    digest = hashlib.sha256()
    for first in range(0, rows, BATCH):
        page = f"id >= {first} and id < {first + BATCH}"
        request = milvus_pb2.QueryRequest(collection_name=NAME, expr=page, output_fields=["id", "v"])
        answer = client._get_connection()._stub.Query(request)
        check_status(answer.status)
        for column in answer.fields_data:
            digest.update(column.SerializeToString())
    return digest.hexdigest()


def latencies(client: MilvusClient, queries: np.ndarray, during: Callable[[], object]) -> list[float]:
    """Milliseconds of each search that one client makes while a function runs."""
    taken: list[float] = []
    with ThreadPoolExecutor(1) as pool:
        work = pool.submit(during)
        while not work.done():
            began = time.perf_counter()
            client.search(NAME, [queries[len(taken) % len(queries)]], limit=10)
            taken.append((time.perf_counter() - began) * 1e3)
        work.result()
    return taken


def copy_beside_searches(client: MilvusClient, operator: Operator, queries: np.ndarray, *flags: str) -> None:
    """Compares searches during copies with those in the quiet times between them."""
    quiet, busy = [], []
    for _ in range(3):
        quiet += latencies(client, queries, lambda: time.sleep(3))
        busy += latencies(client, queries, lambda: operator.create("copy", *flags))
        shutil.rmtree(operator.folder)
    before, during = np.quantile(quiet, 0.99), np.quantile(busy, 0.99)
    what = f"copy {' '.join(flags) or 'at full speed'}: {sum(busy) / 3e3:.1f} s"
    print(f"{what}; p99 of searches {during:.2f} ms, {during / before:.2f} times the quiet {before:.2f} ms", flush=True)


def run(options: argparse.Namespace, folder: Path, stack: contextlib.ExitStack) -> bool:
    """Returns whether the new server answers like the old one."""
    env, source = {}, [str(folder / "old" / "objects")]
    if options.store == "bucket":
        s3 = SeaweedFS(folder).start()
        stack.callback(s3.stop)
        env, source = s3.env(prefix="data"), [f"s3://{BUCKET}/data", "--assume-dead"]
    old, new = (Server(folder / name, folder / f"{name}.log", env=env) for name in ("old", "new"))
    stack.callback(lambda: [server.kill9() for server in (old, new) if server.running()])
    base, queries = sets.synthetic(options.rows, 200)
    client, operator = MilvusClient(old.start().uri), Operator(old, folder / "backups")
    fill(client, operator, base)
    expected = hits(client, queries), hash_of_rows(client, len(base))
    copy_beside_searches(client, operator, queries)
    copy_beside_searches(client, operator, queries, "--rate", "100MB")
    old.kill9()
    with timed("from an empty data directory to the first answer"):
        made = run_holdfast("bootstrap", "--from", *source, "--data-dir", str(new.data_dir), env=env, timeout=600)
        if made.returncode:
            raise RuntimeError(made.stderr)
        client = MilvusClient(new.start(timeout=600).uri)
        first = hits(client, queries[:1])
    is_same = first == expected[0][:1] and (hits(client, queries), hash_of_rows(client, len(base))) == expected
    print(f"the hits of {len(queries)} queries and a hash over all rows: {'the same' if is_same else 'DIFFERENT'}")
    return is_same


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--bin", type=Path, required=True, help="the holdfast binary")
    parser.add_argument("--rows", type=int, default=1_000_000, help="rows of 128 dimensions")
    parser.add_argument("--store", choices=("bucket", "folder"), default="bucket")
    options = parser.parse_args()
    os.environ["HOLDFAST_BIN"] = str(options.bin.resolve())
    with tempfile.TemporaryDirectory(prefix="recovery-") as folder, contextlib.ExitStack() as stack:
        return 0 if run(options, Path(folder), stack) else 1


if __name__ == "__main__":
    sys.exit(main())
