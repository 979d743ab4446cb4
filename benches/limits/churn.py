"""What searches and the object store pay while rows are replaced, and after a bulk load."""

from __future__ import annotations

import statistics
import time
from collections import Counter
from collections.abc import Iterator

import bulk
import numpy as np
from container import Container
from growth import AMPLE, NAME, ROUNDS, Searches, fill, flush, in_turns, nearest, objects, settle, vectors_of
from pymilvus import MilvusClient
from setup import Finding, Setup, case, target

BATCH = 200
#: Searches are measured this often while all rows are replaced once, because their cost rises between merges.
STEPS = 4


def enough_vectors(setup: Setup, rows: int) -> tuple[np.ndarray, np.ndarray]:
    """Rows and queries. Where --data has too few, each further row lies between two of them."""
    base, queries = vectors_of(setup, rows, 384, real=True)
    pairs = np.random.default_rng(3).integers(len(base), size=(2, rows - len(base)))
    more = base[pairs[0]] + base[pairs[1]]
    return np.vstack([base, more / np.linalg.norm(more, axis=1, keepdims=True)]), queries


def merge_all(container: Container, client: MilvusClient) -> None:
    """Makes the best case: one indexed segment."""
    flush(container, client)
    if len(client.list_persistent_segments(NAME)) > 1:
        client.compact(NAME, target_size=4_096)
        settle(container)


@case
def steady_upserts(setup: Setup) -> Iterator[Finding]:
    """A search, and the bytes in the store, while 40,000 rows are replaced five times at random"""
    rows, times, rate = setup.rows or 40_000, setup.size(2, 5), setup.size(4_000, 1_000)
    vectors, queries = enough_vectors(setup, 2 * rows)
    # Each key has two vectors, and gets them in turn.
    current, rng = np.arange(rows), np.random.default_rng(7)
    # So that the faster upserts of a short run are flushed in pieces of the same size.
    hurry = {"stream_node__early_flush_delay": "500ms", "stream_node__maintenance_interval": "100ms"}
    settings = hurry if setup.short else {}
    yield Finding("rows", f"{rows:,} x {vectors.shape[1]}, replaced {times} times, {rate:,} a second")
    with setup.container(AMPLE, None, **settings) as quiet, setup.container(AMPLE, None, **settings) as busy:
        merge_all(quiet, fill(setup, quiet, vectors[:rows]))
        client = fill(setup, busy, vectors[:rows])
        merge_all(busy, client)
        before, upserted, ratios = objects(busy), 0, []
        for number in range(1, times + 1):
            for _ in range(STEPS):
                beside = Searches(setup, busy, queries)
                for _ in range(rows // STEPS // BATCH):
                    end, keys = time.monotonic() + BATCH / rate, rng.choice(rows, BATCH, replace=False)
                    current[keys] = (current[keys] + rows) % (2 * rows)
                    bulk.replace(client, NAME, keys.tolist(), vectors[current[keys]])
                    upserted += BATCH * (vectors[0].nbytes + 8)
                    beside.search()
                    time.sleep(max(end - time.monotonic(), 0))
                settle(busy)
                easy, hard = Searches(setup, quiet, queries), Searches(setup, busy, queries)
                ratios.append(in_turns(easy, hard))
            shown = ", ".join(f"{ratio:.2f}" for ratio in ratios[-STEPS:])
            yield Finding(f"replacement {number}: a search over an untouched one", shown)
            yield hard.recall(f"replacement {number}", nearest(vectors[current], queries))
        added: Counter[str] = Counter()
        for sign, sizes in ((1, objects(busy)), (-1, before)):
            for path, size in sizes.items():
                added[path.relative_to(busy.server.data_dir / "objects").parts[0]] += sign * size
    yield easy.cost("untouched")
    yield Finding("a search over an untouched one: mean", f"{statistics.mean(ratios):.2f} times")
    yield target("a search over an untouched one: at most", max(ratios), 1.5, "times")
    yield Finding("stored by folder", ", ".join(f"{name} {size / upserted:.2f}" for name, size in added.most_common(3)))
    yield target("stored for each byte upserted", added.total() / upserted, 4, "bytes")


@case
def bulk_load(setup: Setup) -> Iterator[Finding]:
    """A search half a minute after a load of 160,000 rows, with all that the server does meanwhile"""
    base, queries = enough_vectors(setup, setup.rows or setup.size(50_000, 160_000))
    truth, pause = nearest(base, queries), setup.seconds or setup.size(10, 30)
    with setup.container(AMPLE) as container:
        began = time.monotonic()
        client = fill(setup, container, base)
        loaded = time.monotonic()
        yield Finding("rows", f"{len(base):,} x {base.shape[1]}, inserted in {loaded - began:.1f} s")

        def measure() -> Searches:
            searches = Searches(setup, container, queries)
            for _ in range(ROUNDS):
                searches.turn()
            return searches

        time.sleep(pause)
        pending = client.describe_index(NAME, "v")["pending_index_rows"]
        hard = measure()
        yield Finding(f"after {pause} s: rows that wait for their index", f"{pending:,}")
        yield hard.recall(f"after {pause} s", truth)
        merge_all(container, client)
        easy = measure()
        yield hard.cost(f"after {pause} s")
        yield easy.cost("merged and indexed")
        yield target("CPU time over the indexed one", sum(hard.cpu) / sum(easy.cpu), 2, "times")
