"""Measures the recall that searches get for a target, and their cost beside the best `ef` or `nprobe`.

    python benches/recall.py --bin target/release/holdfast --data FOLDER [--short]

FOLDER has real embeddings as `base_f16.npy` and `query_f32.npy`; without it only synthetic rows are searched. The server
restarts before each kind of query, so the recall without parameters owes nothing to earlier searches. Cost is the
server's CPU time. That of the best fixed effort is interpolated at the target, with the exact answers at hand.
"""

from __future__ import annotations

import argparse
import dataclasses
import json
import os
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import hard_data
import numpy as np
from pymilvus import DataType, MilvusClient
from pymilvus.client.prepare import Prepare

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/e2e/support"))

import bulk
from build_kind import require_release_build
from server import Server

COLLECTION = "recall"
TARGETS = (0.9, 0.95, 0.99)
#: Recall may be this much below a target, and without parameters no lower than this.
TOLERANCE, DEFAULT_MIN = 0.01, 0.95


@dataclasses.dataclass(frozen=True)
class Case:
    """Queries, and the share of the rows that their filter passes."""

    name: str
    queries: np.ndarray
    passing: float = 1.0


def sets(options: argparse.Namespace) -> Iterator[tuple[str, str, np.ndarray, list[Case]]]:
    """Name, metric, rows and cases of each set."""
    count, part = (400, 2) if options.short else (1_000, 1)
    if options.data:
        rows = hard_data.unit(np.load(options.data / "base_f16.npy")[::part].astype(np.float32))
        own = np.load(options.data / "query_f32.npy")[:count]
        cases = [
            Case("their queries", own),
            Case("means of 5 rows", hard_data.means_of_rows(rows, count)),
            Case("means of 20 rows", hard_data.means_of_rows(rows, count, of=20)),
            Case("shifted queries", own + hard_data.unit(hard_data.random_vectors(1, rows.shape[1]))),
            Case("correlated filter, 50 %", own, 0.5),
            Case("correlated filter, 10 %", own, 0.1),
        ]
        yield "real", "COSINE", rows, cases
    for name, metric, make, size in (
        ("slow-spectrum", "L2", hard_data.slow_spectrum, 60_000),
        ("random", "L2", hard_data.random_vectors, 20_000),
        ("long-rows", "IP", hard_data.long_rows, 30_000),
    ):
        yield name, metric, make(size // part), [Case("like the rows", make(count, seed=3))]


def fill(server: Server, rows: np.ndarray, metric: str, options: argparse.Namespace) -> None:
    client = MilvusClient(server.uri)
    schema = client.create_schema().add_field("id", DataType.INT64, is_primary=True)
    client.create_collection(COLLECTION, schema=schema.add_field("v", DataType.FLOAT_VECTOR, dim=rows.shape[1]))
    for first in range(0, len(rows), 5_000):
        bulk.insert(client, COLLECTION, first, rows[first : first + 5_000])
    client.flush(COLLECTION)
    index = client.prepare_index_params()
    index.add_index("v", index_type=options.index, metric_type=metric, params=options.index_params)
    client.create_index(COLLECTION, index)
    client.close()


class Searches:
    """The searches of one case."""

    def __init__(self, server: Server, rows: np.ndarray, metric: str, case: Case, options: argparse.Namespace):
        assert server.process
        # The clock of another process, as clock_getcpuclockid(3) gives it. /proc counts in hundredths of a second.
        self.clock = ~server.process.pid << 3 | 2
        self.client = MilvusClient(server.uri)
        self.client.load_collection(COLLECTION)
        self.limit = options.limit
        self.batches = np.array_split(case.queries, max(len(case.queries) // options.batch, 1))
        rows = rows[: int(len(rows) * case.passing)]
        self.filter = f"id < {len(rows)}" if case.passing < 1 else ""
        distances = ((rows**2).sum(axis=1) / 2 if metric == "L2" else 0) - case.queries @ rows.T
        self.is_hit = distances <= np.partition(distances, self.limit - 1)[:, self.limit - 1, None]

    def run(self, **params: float) -> tuple[float, float]:
        """The recall, and the milliseconds of a query."""
        requests = [
            Prepare.search_requests_with_expr(
                COLLECTION,
                data=list(batch),
                anns_field="v",
                param={"params": params},
                limit=self.limit,
                expr=self.filter,
            )
            for batch in self.batches
        ]
        stub, began = self.client._get_connection()._stub, time.clock_gettime(self.clock)
        answers = [stub.Search(request) for request in requests]
        seconds = time.clock_gettime(self.clock) - began
        assert not any(answer.status.code for answer in answers), [answer.status for answer in answers]
        found = np.concatenate([answer.results.ids.int_id.data for answer in answers]).reshape(-1, self.limit)
        return float(np.take_along_axis(self.is_hit, found, axis=1).mean()), 1e3 * seconds / len(found)

    def by_hand(self, key: str) -> list[float]:
        """The least cost at which a fixed effort reaches each target."""
        effort, rows = (self.limit if key == "ef" else 1), self.is_hit.shape[1]
        # Also spends the samples with which the server begins to measure such searches.
        for _ in range(3):
            curve = [self.run(**{key: effort})]
        while curve[-1][0] < max(TARGETS) and effort < rows:
            effort *= 2
            curve.append(self.run(**{key: effort}))
        # With this effort an index scans all codes.
        scan = self.run(**{key: rows // 12})[1] if effort > rows / 200 else np.inf
        recalls, costs = np.array(curve).T
        nines = np.maximum.accumulate(-np.log(1.0001 - recalls))
        return [min(scan, float(np.exp(np.interp(-np.log(1.0001 - t), nines, np.log(costs))))) for t in TARGETS]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bin", type=Path, required=True)
    parser.add_argument("--data", type=Path)
    parser.add_argument("--short", action="store_true", help="half of the rows, and 400 queries instead of 1,000")
    parser.add_argument("--sets", default="real,slow-spectrum,random,long-rows")
    parser.add_argument("--index", default="AUTOINDEX", choices=["AUTOINDEX", "HNSW", "IVF_RABITQ"])
    parser.add_argument("--index-params", type=json.loads, default={})
    parser.add_argument("--limit", type=int, default=10)
    parser.add_argument("--batch", type=int, default=100, help="queries in a call")
    options = parser.parse_args()
    require_release_build(options.bin)
    os.environ["HOLDFAST_BIN"] = str(options.bin.resolve())
    print("| rows | queries | no parameters |", *(f"target {target}: recall, ms, cost |" for target in TARGETS))
    print("|---|---|---:|" + "---:|" * len(TARGETS))
    missed = False
    for name, metric, unordered, cases in sets(options):
        if name not in options.sets.split(","):
            continue
        # A range of keys is then a filter that correlates with the vectors.
        rows = unordered[np.argsort(hard_data.correlated_ranks(unordered))]
        with tempfile.TemporaryDirectory() as folder:
            server = Server(Path(folder) / "data", Path(folder) / "log").start()
            try:
                fill(server, rows, metric, options)
                for case in cases:
                    searches = Searches(server.restart(), rows, metric, case, options)
                    default, _ = searches.run()
                    recalls = [searches.run(recall=target)[0] for target in TARGETS]
                    best = searches.by_hand("nprobe" if options.index == "IVF_RABITQ" else "ef")
                    costs = [searches.run(recall=target)[1] for target in TARGETS]
                    searches.client.close()
                    cells = (f"{r:.3f}, {c:.2f}, {c / b:.2f} x |" for r, c, b in zip(recalls, costs, best, strict=True))
                    print(f"| {len(rows):,} {name} | {case.name} | {default:.3f} |", *cells, flush=True)
                    missed |= default < DEFAULT_MIN or bool(np.max(np.subtract(TARGETS, recalls)) > TOLERANCE)
            finally:
                server.stop()
    return int(missed)


if __name__ == "__main__":
    sys.exit(main())
