"""Takes millions of real vectors through the life of a cluster with default settings, on SeaweedFS.

    python benches/large_cluster.py --bin target/release/holdfast --data sift --rows 10000000

It loads the rows, searches them, loses a query-node, makes a backup, and restores that into a new cluster. The
cluster has three log-nodes, two query-nodes with one replica, and one process with the other node roles. Run it on an idle
machine. Ten million rows of 128 dimensions take two hours of CPU time, SeaweedFS included, and 40 GB in --scratch.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import os
import re
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import numpy as np
from pymilvus import MilvusClient, MilvusException

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/e2e/support"))

import bulk
import sets
from build_kind import require_release_build
from cluster import Cluster, Node, trust_one_authority
from indexes import has_final_index
from s3 import BUCKET, SeaweedFS
from server import run_holdfast, wait_until

NAME = "rows"
LIMIT = 10
#: So many queries are timed, after the proxy has had `LEARNING` others to set their effort.
TIMED, LEARNING = 200, 800
BATCH = 100
PATIENCE = 6 * 3_600
LAYOUT = (
    *(("log", zone, "log-node") for zone in (1, 2, 3)),
    ("main", 1, "coordinator,proxy,stream-node,worker"),
    *(("query", zone, "query-node") for zone in (2, 3)),
)


class Searches(NamedTuple):
    """The means of some searches."""

    cpu_ms: float
    query_node_ms: float
    elapsed_ms: float
    recall: float


class Run:
    """A running cluster, its client, and the queries with their exact answers."""

    def __init__(self, cluster: Cluster, vectors: sets.Vectors, last_hits: np.ndarray):
        self.cluster, self.vectors, self.last_hits = cluster, vectors, last_hits
        self.main: Node = cluster["main-1"]
        self.client = MilvusClient(self.main.uri, timeout=PATIENCE)

    def cpu_seconds(self, nodes: list[Node] | None = None) -> float:
        """The CPU time of these running nodes, or else of all."""
        return sum(node.cpu_seconds() for node in nodes or self.cluster.nodes if node.running())

    @contextlib.contextmanager
    def timed(self, what: str) -> Iterator[None]:
        """Prints the elapsed time and the cluster's CPU time of a step."""
        began, cpu = time.monotonic(), self.cpu_seconds()
        yield
        print(f"{what}: {time.monotonic() - began:,.0f} s, {self.cpu_seconds() - cpu:,.0f} CPU s", flush=True)

    def command(self, *words: str) -> None:
        """Runs a command against the cluster."""
        done = run_holdfast(*words, "--server", self.main.grpc_address, timeout=PATIENCE)
        if done.returncode:
            raise RuntimeError(done.stderr + done.stdout)

    def search(self, count: int = TIMED, batch: int = 1, **params: float) -> Searches:
        """Searches the first queries, and returns what each has cost and found."""
        queries, query_nodes = self.vectors.queries[:count], self.cluster.with_role("query-node")
        began = (self.cpu_seconds(), self.cpu_seconds(query_nodes), time.monotonic())
        parts = (queries[at : at + batch] for at in range(0, count, batch))
        calls = (self.client.search(NAME, part, limit=LIMIT, search_params={"params": params}) for part in parts)
        keys = np.array([hits.ids for call in calls for hits in call])
        ended = (self.cpu_seconds(), self.cpu_seconds(query_nodes), time.monotonic())
        cpu_ms, query_node_ms, elapsed_ms = 1e3 * np.subtract(ended, began) / count
        distances = ((self.vectors.rows[keys] - queries[:, None]) ** 2).sum(axis=2)
        recall = (distances <= self.last_hits[:count, None] * (1 + 1e-5) + 1e-6).mean()
        return Searches(cpu_ms, query_node_ms, elapsed_ms, recall)

    def flushes(self) -> bool:
        """Whether a flush succeeds. It may not while SeaweedFS, on the same machine, is too busy to answer."""
        try:
            self.client.flush(NAME)
        except MilvusException as error:
            print(f"a flush failed: {error.message}", flush=True)
            return False
        return True

    def answers(self) -> bool:
        """Whether a search succeeds."""
        try:
            self.client.search(NAME, self.vectors.queries[:1], limit=LIMIT, timeout=60)
        except MilvusException:
            return False
        return True

    def report_searches(self, what: str, **params: float) -> float:
        """Prints what the first searches cost. Returns the CPU milliseconds of a single one."""
        for query in np.tile(self.vectors.queries[TIMED:], (3, 1)):
            self.client.search(NAME, [query], limit=LIMIT, search_params={"params": params})
        single, batched = (min(self.search(TIMED, size, **params) for _ in range(3)) for size in (1, BATCH))
        print(
            f"a search {what}: {single.cpu_ms:.2f} CPU ms, {single.query_node_ms:.2f} of them on query-nodes, and "
            f"{single.elapsed_ms:.2f} ms for the client; {batched.cpu_ms:.2f} CPU ms in a batch; "
            f"recall {single.recall:.3f}",
            flush=True,
        )
        return single.cpu_ms

    def report_settled_searches(self) -> None:
        """Prints what searches cost the query-nodes once live recall takes few samples."""
        for what, params in (("the default target", {}), ("a recall of 0.95", {"recall": 0.95})):
            # Live recall takes more samples in the first round.
            for _ in range(2):
                began = self.cpu_seconds(self.cluster.with_role("query-node"))
                distances = self.mean_distances(self.vectors.queries, params)
                seconds = self.cpu_seconds(self.cluster.with_role("query-node")) - began
            ms = 1e3 * seconds / len(self.vectors.queries)
            print(f"a later search for {what}: {ms:.2f} CPU ms on query-nodes, {distances:,.0f} distances", flush=True)

    def mean_distances(self, queries: np.ndarray, params: dict[str, float]) -> float:
        """Searches with `explain`, and returns how many distances a query computes."""
        asked = {"params": params | {"explain": True}}
        hits = (self.client.search(NAME, [query], limit=LIMIT, search_params=asked)[0][0] for query in queries)
        return float(np.mean([sum(segment["distances"] for segment in hit["entity"]["$explain"]) for hit in hits]))

    def is_at_rest(self) -> bool:
        """Whether all rows have their final index, and nothing is being merged."""
        jobs = re.findall(
            r"^holdfast_coordinator_(?:waiting|running)_jobs\S* (\S+)$", self.main.get("/metrics")[1], re.M
        )
        return has_final_index(self.client, NAME, "v") and not any(map(float, jobs))


@contextlib.contextmanager
def running(folder: Path, vectors: sets.Vectors, last_hits: np.ndarray) -> Iterator[Run]:
    """A new cluster with an empty bucket. Its data is deleted afterwards."""
    folder.mkdir()
    cluster = Cluster(folder, LAYOUT)
    cluster.s3 = store = SeaweedFS(folder)
    # These settings replace those that the tests need.
    env = store.env() | trust_one_authority(folder)
    # The log-nodes share their disk with the bucket and the caches, which may fill most of it.
    env |= {"HOLDFAST_LOG_NODE__FREE_PERCENT_LOW": "0", "HOLDFAST_LOG_NODE__FREE_PERCENT_MIN": "0"}
    for node in cluster.nodes:
        node.env = env
    try:
        yield Run(cluster.start(), vectors, last_hits)
    finally:
        cluster.stop()
        for data in (path for path in folder.iterdir() if path.is_dir()):
            shutil.rmtree(data, ignore_errors=True)


def last_hits_of(vectors: sets.Vectors) -> np.ndarray:
    """The squared distance from each timed query to its last exact hit."""
    queries, nearest = vectors.queries[:TIMED], np.full((TIMED, LIMIT), np.inf, np.float32)
    for first in range(0, len(vectors.rows), 100_000):
        rows = vectors.rows[first : first + 100_000]
        distances = np.hstack([nearest, (rows**2).sum(axis=1) - 2 * queries @ rows.T])
        nearest = np.partition(distances, LIMIT - 1, axis=1)[:, :LIMIT]
    return nearest.max(axis=1) + (queries**2).sum(axis=1)


def load(run: Run) -> None:
    """Inserts the rows, and waits for their lists and then for their graphs."""
    client, rows = run.client, run.vectors.rows
    client.create_collection(NAME, dimension=rows.shape[1], vector_field_name="v", metric_type=run.vectors.metric)
    with run.timed("until the cluster rests"):
        with run.timed("until every row has an index"):
            with run.timed("inserting"):
                for first in range(0, len(rows), 5_000):
                    bulk.insert(client, NAME, first, rows[first : first + 5_000])
            wait_until("all is flushed", run.flushes, PATIENCE, 1)
            wait_until(
                "all is indexed", lambda: not client.describe_index(NAME, "v")["pending_index_rows"], PATIENCE, 1
            )
        wait_until("the cluster rests", run.is_at_rest, PATIENCE, 5)
    sizes = sorted(segment.num_rows for segment in client.list_persistent_segments(NAME))
    print(f"rows of the segments: {sizes}\n{client.describe_index(NAME, 'v')['served_by']}", flush=True)


def report_sizes(run: Run) -> None:
    """Prints the memory of each process, and the bytes in the bucket."""
    for node in run.cluster.nodes:
        status = Path(f"/proc/{node.process.pid}/status").read_text()
        mib = {key: int(kib) >> 10 for key, kib in re.findall(r"(\w+):\s+(\d+) kB", status)}
        print(
            f"{node.name}: {mib['RssAnon']:,} MiB of its own, {mib['RssFile']:,} mapped, {mib['VmHWM']:,} at the peak"
        )
    pages = run.cluster.s3.client().get_paginator("list_objects_v2").paginate(Bucket=BUCKET)
    stored = sum(found["Size"] for page in pages for found in page.get("Contents", []))
    print(f"the bucket, with its history: {stored / (4 * run.vectors.rows.size):.2f} x the vectors", flush=True)


def lose_query_node(run: Run, usual_ms: float) -> None:
    """Kills the query-node that has more rows, and waits until searches cost little more than before."""
    max(run.cluster.with_role("query-node"), key=Node.resident_bytes).kill9()
    with run.timed("from the loss of a query-node to full speed"):
        with run.timed("from the loss of a query-node to the first answer"):
            wait_until("a search succeeds", run.answers, PATIENCE, 0.2)
        wait_until("searches are fast", lambda: run.search(50).cpu_ms < 1.5 * usual_ms, PATIENCE, 1)
    print(f"its recall: {run.search().recall:.3f}", flush=True)


def main() -> None:
    """The command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bin", type=Path, required=True, help="the holdfast binary")
    parser.add_argument("--data", type=Path, default=Path("sift"), help=sets.DATA_HELP)
    parser.add_argument("--rows", type=int, help="at most so many rows")
    parser.add_argument("--scratch", type=Path, help="the folder for all data (default: the temporary one)")
    options = parser.parse_args()
    require_release_build(options.bin)
    # The nodes and the commands find their binary there.
    os.environ["HOLDFAST_BIN"] = str(options.bin.resolve())
    vectors = sets.load(options.data, options.rows, TIMED + LEARNING)
    if vectors.metric == "IP":
        parser.error("--data: recall is measured by Euclidean distances, so use a set for L2 or COSINE")
    print(f"{vectors.name}, {len(vectors.rows):,} x {vectors.rows.shape[1]}", flush=True)
    last_hits = last_hits_of(vectors)
    if np.array_equal(as_bytes := vectors.rows.astype(np.uint8), vectors.rows):
        # The cluster runs on this machine, and needs the memory.
        vectors = dataclasses.replace(vectors, rows=as_bytes)
    del as_bytes
    with tempfile.TemporaryDirectory(prefix="holdfast-large-", dir=options.scratch) as scratch:
        backups = Path(scratch) / "backups"
        backups.mkdir()
        with running(Path(scratch) / "first", vectors, last_hits) as run:
            load(run)
            usual_ms = run.report_searches("at rest")
            run.report_searches("for a recall of 0.95", recall=0.95)
            report_sizes(run)
            lose_query_node(run, usual_ms)
            run.report_settled_searches()
            with run.timed("the backup"):
                run.command("backup", "create", "all", "--to", str(backups))
        size = sum(path.stat().st_size for path in backups.rglob("*") if path.is_file())
        print(f"the backup: {size / (4 * vectors.rows.size):.2f} x the vectors", flush=True)
        with running(Path(scratch) / "second", vectors, last_hits) as run:
            with run.timed("from the start of a restore to the first answer"):
                run.command("restore", "collection", NAME, "--from", str(backups / "all"))
                run.client.load_collection(NAME)
                run.search(1)
            (counted,) = run.client.query(NAME, output_fields=["count(*)"])
            if counted["count(*)"] != len(vectors.rows):
                raise SystemExit(f"the restore has {counted['count(*)']:,} rows")
            print(f"its recall: {run.search().recall:.3f}", flush=True)


if __name__ == "__main__":
    main()
