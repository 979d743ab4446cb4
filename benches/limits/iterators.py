"""What the pages of a search iterator cost, from the first to those far from the query."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np
from filters import repeated_vectors
from growth import AMPLE, NAME, RECALL_MIN, ROUNDS, Searches, fill, flush
from setup import Finding, Setup, case

#: The hits of a page, the pages of an iterator, and the number of iterators. pymilvus's default page has 1,000 hits.
ITERATORS = ((20, 5, 200), (20, 50, 30), (100, 50, 10), (1_000, 1, 30), (1_000, 40, 5))


@case
def iterator_pages(setup: Setup) -> Iterator[Finding]:
    """The CPU time of search iterators over 200,000 rows, by the length and the number of their pages"""
    vectors, queries = repeated_vectors(setup, setup.rows or setup.size(40_000, 200_000))
    with setup.container(AMPLE) as container:
        client = fill(setup, container, vectors)
        flush(container, client)
        plain = Searches(setup, container, queries)
        for _ in range(ROUNDS):
            plain.turn()
        yield plain.cost("without an iterator")
        for batch, pages, count in ITERATORS:
            began = container.cpu_seconds()
            hits = []
            for query in queries[:count]:
                iterator = client.search_iterator(NAME, [query], batch_size=batch)
                hits.append([key for _ in range(pages) for key in iterator.next().ids()])
            ms = (container.cpu_seconds() - began) / count * 1e3
            found = 0
            for query, keys in zip(queries[:count], hits, strict=True):
                found += int(np.isin(np.argsort(vectors @ query)[-len(keys) :], keys).sum())
            recall = found / sum(map(len, hits))
            name = f"{pages} x {batch:,} hits"
            yield Finding(name, f"{ms:.1f} ms")
            yield Finding(f"{name}: recall", f"{recall:.4f}", f"at least {RECALL_MIN}", recall >= RECALL_MIN)
