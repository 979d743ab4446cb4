"""Measures backups, branches, restores and the archive with a large collection.

    pip install -r tests/requirements.txt
    python benches/recovery.py --bin target/release/holdfast [--rows N] [PART ...]

Standalone servers keep their objects in SeaweedFS on this machine. The parts, all by default:

    backups       a server is backed up and killed, and one with an empty data directory takes over
    branch        branches of flushed and indexed rows
    restore       a dropped collection and a moment come back from the archive; shares its rows with `branch`
    large-branch  branches of ten times as many rows, without an index
    inserts       inserts with the archive and the recovery window, and without them, in turns
    idle          puts for a channel that nobody writes to
    loss          a server that takes 5 MB/s is killed, and another one is made from its bucket; worst of `--losses`

For all but `backups`, a proxy delays reads by 63 ms and writes by 100 ms, as S3 does, and a table compares the results
with their targets. The exit code is 1 if an answer is wrong. A missed target is marked, and fails nothing.
"""

from __future__ import annotations

import argparse
import contextlib
import hashlib
import os
import random
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np
from pymilvus import DataType, MilvusClient
from pymilvus.client.utils import check_status
from pymilvus.grpc_gen import milvus_pb2

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "tests/e2e/support"))

import bulk  # noqa: E402 - found by the line above
import sets  # noqa: E402
from backups import Operator, moment  # noqa: E402
from build_kind import require_release_build  # noqa: E402
from figures import record  # noqa: E402

# That of the tests, which mypy takes for this file.
from recovery import NO_ARCHIVE, wait_for_archive  # type: ignore[attr-defined]  # noqa: E402
from s3 import BUCKET, S3Proxy, SeaweedFS  # noqa: E402
from server import Server, run_holdfast, wait_until  # noqa: E402

NAME = "large"
BATCH = 10_000
DIM = 128
PARTS = ("backups", "branch", "restore", "large-branch", "inserts", "idle", "loss")
#: Seconds that S3 typically takes for a get and for a put.
S3_DELAYS = 0.063, 0.1


@contextlib.contextmanager
def timed(what: str) -> Iterator[None]:
    """Prints how long the block took."""
    began = time.monotonic()
    yield
    print(f"{what}: {time.monotonic() - began:.2f} s", flush=True)


def create(client: MilvusClient) -> None:
    """Creates the collection, without an index and without merges."""
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=DIM)
    client.create_collection(NAME, schema=schema, properties={"collection.autocompaction.enabled": "false"})


def insert(client: MilvusClient, first_id: int, vectors: np.ndarray) -> None:
    """Inserts rows with consecutive keys."""
    for first in range(0, len(vectors), BATCH):
        bulk.insert(client, NAME, first_id + first, vectors[first : first + BATCH])


def index_and_load(client: MilvusClient) -> None:
    """Builds the index of the flushed rows, and loads the collection."""
    index = client.prepare_index_params()
    index.add_index("v", index_type="HNSW", metric_type="L2", params={"M": 16, "efConstruction": 24})
    client.create_index(NAME, index)
    wait_until("the index is built", lambda: not client.describe_index(NAME, "v")["pending_index_rows"], 3_600)
    client.load_collection(NAME)


def fill(client: MilvusClient, operator: Operator, base: np.ndarray) -> None:
    """Inserts, flushes and indexes the rows, with backups by reference on the way."""
    create(client)
    flushed = 0
    for end in (len(base) * 9 // 10, len(base)):
        insert(client, flushed, base[flushed:end])
        with timed(f"backup by reference, {end - flushed:,} of {end:,} rows not flushed"):
            operator.run("backup", "create", f"at-{end}")
        client.flush(NAME)
        flushed = end
    index_and_load(client)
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


def backups(options: argparse.Namespace, folder: Path, stack: contextlib.ExitStack) -> None:
    """Fails unless the new server answers like the old one."""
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
    if not is_same:
        raise RuntimeError("the new server has other hits or other rows than the old one")
    print(f"the hits of {len(queries)} queries and a hash over all rows are the same")


@dataclass
class Figures:
    """Measures against a bucket that is as slow as S3, and collects the results."""

    rows: int
    folder: Path
    s3: SeaweedFS
    proxy: S3Proxy
    #: What was measured, its target, its result, and whether that meets the target.
    results: list[tuple[str, str, str, bool]] = field(default_factory=list)

    def add(self, what: str, target: str, result: str, is_met: bool) -> None:
        """Adds a line to the table."""
        print(f"{what}: {result}", flush=True)
        self.results.append((what, target, result, is_met))

    def table(self) -> str:
        """The results in Markdown."""
        lines = [f"| {' | '.join(texts)} | {'met' if is_met else 'MISSED'} |" for *texts, is_met in self.results]
        return "\n".join(["", "| what | target | result | |", "|---|---|---|---|", *lines])

    @contextlib.contextmanager
    def serving(self, name: str, env: dict[str, str] | None = None) -> Iterator[tuple[Server, MilvusClient]]:
        """A new server with an empty collection."""
        env = self.s3.env(prefix=name) | self.s3.behind(self.proxy) | (env or {})
        server = Server(self.folder / name, self.folder / f"{name}.log", env=env).start(timeout=120)
        try:
            with contextlib.closing(MilvusClient(server.uri)) as client:
                create(client)
                yield server, client
        except Exception:
            print(server.tail(), file=sys.stderr)
            raise
        finally:
            if server.running():
                server.kill9()
            shutil.rmtree(server.data_dir, ignore_errors=True)

    def indexed(self, parts: list[str], replayed_rows: int) -> None:
        """The parts that need flushed and indexed rows."""
        base, _ = sets.synthetic(self.rows + replayed_rows, 1)
        with self.serving("indexed") as (server, client):
            insert(client, 0, base[: self.rows])
            client.flush(NAME)
            index_and_load(client)
            wait_for_archive(server)
            if "branch" in parts:
                self.branches(server, client, self.rows)
            if "restore" in parts:
                self.restores(server, client, base[self.rows :])

    def large_branch(self) -> None:
        """Only the branch is measured, so the rows repeat, and are not archived."""
        vectors, _ = sets.synthetic(min(self.rows, 10 * BATCH), 1)
        firsts = range(0, 10 * self.rows, len(vectors))
        with self.serving("large", NO_ARCHIVE) as (server, client):
            for first in firsts:
                insert(client, first, vectors)
            client.flush(NAME, timeout=600)
            self.branches(server, client, len(firsts) * len(vectors))

    def branches(self, server: Server, client: MilvusClient, rows: int) -> None:
        """Times the command, from its start to its exit."""
        operator, taken, put = Operator(server, self.folder), [], 0
        for _ in range(5):
            began, puts = time.monotonic(), len(self.proxy.puts)
            operator.run("branch", NAME, "branch")
            taken.append(time.monotonic() - began)
            put = max(put, sum(size for _, size in self.proxy.puts[puts:]))
            check("rows of the branch", client.get_collection_stats("branch")["row_count"], rows)
            if client.list_indexes("branch"):
                check("rows that a query counts", count(client, "branch"), rows)
            client.drop_collection("branch")
            # A drop goes on changing definitions after its answer.
            time.sleep(1.5)
        median = statistics.median(taken)
        record("branch, s", median)
        result = f"{median:.3f} s (median of 5, worst {max(taken):.3f} s), {put / 1e3:.0f} kB put"
        self.add(f"branch of {rows:,} flushed rows", "0.4 s, no rows copied", result, median <= 0.4 and put < 1e6)

    def restores(self, server: Server, client: MilvusClient, vectors: np.ndarray) -> None:
        """Writes rows that are not flushed, drops the collection, and gets it back in two ways."""
        # The drop of a partition writes a base, which would otherwise take up to a minute.
        client.create_partition(NAME, "empty")
        client.release_partitions(NAME, ["empty"])
        client.drop_partition(NAME, "empty")
        insert(client, self.rows, vectors)
        at = moment()
        client.drop_collection(NAME)
        wait_for_archive(server)
        rows = self.rows + len(vectors)
        for what, words in (("undrop", ["dropped", NAME]), ("restore", ["collection", NAME, "--at", at])):
            began, puts = time.monotonic(), len(self.proxy.puts)
            Operator(server, self.folder).run("restore", *words)
            found = client.search(NAME, [vectors[-1]], limit=1, consistency_level="Strong")
            taken = time.monotonic() - began
            record(f"{what}, s", taken)
            put = sum(size for path, size in self.proxy.puts[puts:] if "/data/" in path)
            indexed = client.describe_index(NAME, "v")["indexed_rows"]
            check("the nearest row", found[0][0]["id"], rows - 1)
            check("restored rows", count(client, NAME), rows)
            client.drop_collection(NAME)
            time.sleep(1.5)
            self.add(
                f"{what} with {vectors.nbytes >> 20} MiB to replay, until the first answer",
                f"10 s, {self.rows:,} rows keep their index",
                f"{taken:.2f} s, {indexed:,} rows indexed, {put >> 20} MiB of segments put",
                taken <= 10 and indexed >= self.rows,
            )

    def inserts(self) -> None:
        """The bucket shares the cores, so the server's own CPU time is shown too."""
        vectors, _ = sets.synthetic(min(self.rows, 1_000), 1)
        firsts = range(0, self.rows, len(vectors))
        settings = {"on": {}, "off": NO_ARCHIVE | {"HOLDFAST_RECOVERY__WINDOW": "0s"}}
        rates: dict[str, list[float]] = {"on": [], "off": []}
        cpu: dict[str, list[float]] = {"on": [], "off": []}
        for turn, archive in enumerate(["off", "on", "on", "off", "off", "on"]):
            with self.serving(f"inserts-{turn}", settings[archive]) as (server, client):
                began, used = time.monotonic(), server.cpu_seconds()
                for first in firsts:
                    insert(client, first, vectors)
                rates[archive].append(len(firsts) * len(vectors) / (time.monotonic() - began))
                client.flush(NAME)
                if archive == "on":
                    wait_for_archive(server)
                cpu[archive].append(server.cpu_seconds() - used)
        on, off, cpu_on, cpu_off = (statistics.median(of[archive]) for of in (rates, cpu) for archive in settings)
        result = f"{1 - on / off:.0%}: {on:,.0f} instead of {off:,.0f} rows/s"
        result += f"; the server's CPU time, with a flush, {cpu_on:.1f} s instead of {cpu_off:.1f} s"
        self.add("cost of archive and window for inserts", "10% of throughput", result, on >= 0.9 * off)

    def loss(self, times: int) -> None:
        """Each loss comes at a random moment between two puts."""
        vectors, _ = sets.synthetic(500, 1)
        spans, rates, chance = [], [], random.Random(1)
        for turn in range(times):
            with self.serving(f"loss-{turn}") as (server, client):
                began = time.monotonic()
                acknowledged: list[float] = []
                end = began + 2 + chance.random()
                while time.monotonic() < end:
                    insert(client, len(acknowledged) * len(vectors), vectors)
                    acknowledged.append(time.monotonic())
                    due = began + len(acknowledged) * vectors.nbytes / 5e6
                    time.sleep(max(0, min(due, end) - time.monotonic()))
                lost_at = time.monotonic()
                server.kill9()
                rates.append(len(acknowledged) * vectors.nbytes / 1e6 / (lost_at - began))
                shutil.rmtree(server.data_dir)
                words = ("--from", f"s3://{BUCKET}/loss-{turn}", "--data-dir", str(server.data_dir), "--assume-dead")
                made = run_holdfast("bootstrap", *words, env=server.env, timeout=120)
                if made.returncode:
                    raise RuntimeError(made.stderr)
                with contextlib.closing(MilvusClient(server.start(timeout=120).uri, dedicated=True)) as again:
                    missing = acknowledged[again.get_collection_stats(NAME)["row_count"] // len(vectors) :]
            spans.append(lost_at - missing[0] if missing else 0)
        what = f"writes that are missing after the disk is lost, at {statistics.mean(rates):.1f} MB/s, worst of {times}"
        self.add(what, "1 s", f"{max(spans):.2f} s (median {statistics.median(spans):.2f} s)", max(spans) <= 1)

    def idle(self) -> None:
        """The clean-up is made to run every second, so that many of its passes are seen."""
        with self.serving("idle", {"HOLDFAST_STREAM_NODE__ARCHIVE_CLEANUP_INTERVAL": "1s"}) as (server, client):
            insert(client, 0, sets.synthetic(100, 1)[0])
            client.flush(NAME)
            wait_for_archive(server)
            time.sleep(5)
            before = len(self.proxy.puts)
            time.sleep(15)
            puts = [path for path, _ in self.proxy.puts[before:]]
        self.add("puts for an idle channel in 15 s", "none", ", ".join(puts) or "none", not puts)


def count(client: MilvusClient, name: str) -> int:
    """The number of rows that a query sees."""
    return client.query(name, output_fields=["count(*)"], consistency_level="Strong", timeout=120)[0]["count(*)"]


def check(what: str, found: int, expected: int) -> None:
    """A figure of a wrong answer is worth nothing."""
    if found != expected:
        raise RuntimeError(f"{what}: {found} instead of {expected}")


def figures(options: argparse.Namespace, folder: Path, stack: contextlib.ExitStack) -> None:
    """Measures the parts that have targets, and prints their table."""
    s3 = SeaweedFS(folder).start()
    stack.callback(s3.stop)
    proxy = S3Proxy(s3)
    stack.callback(proxy.stop)
    proxy.read_delay, proxy.write_delay = S3_DELAYS
    measure, parts = Figures(options.rows, folder, s3, proxy), options.parts
    stack.callback(lambda: print(measure.table()))
    if "branch" in parts or "restore" in parts:
        measure.indexed(parts, (options.replay_mib << 20) // (4 * DIM))
    if "loss" in parts:
        measure.loss(options.losses)
    for part, run in (("idle", measure.idle), ("inserts", measure.inserts), ("large-branch", measure.large_branch)):
        if part in parts:
            run()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", default=list(PARTS), metavar="PART", help="what to measure")
    parser.add_argument("--bin", type=Path, required=True, help="the holdfast binary")
    parser.add_argument("--rows", type=int, default=1_000_000, help="rows of 128 dimensions")
    parser.add_argument("--replay-mib", type=int, default=256, help="size of the rows that `restore` replays")
    parser.add_argument("--losses", type=int, default=20, help="how often `loss` kills a server")
    parser.add_argument("--store", choices=("bucket", "folder"), default="bucket", help="for `backups`")
    options = parser.parse_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"there is no part {min(unknown)}: choose from {', '.join(PARTS)}")
    require_release_build(options.bin)
    os.environ["HOLDFAST_BIN"] = str(options.bin.resolve())
    for run, is_wanted in ((backups, "backups" in options.parts), (figures, set(options.parts) != {"backups"})):
        if is_wanted:
            with tempfile.TemporaryDirectory(prefix="recovery-") as folder, contextlib.ExitStack() as stack:
                run(options, Path(folder), stack)


if __name__ == "__main__":
    main()
