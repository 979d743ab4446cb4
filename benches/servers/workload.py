"""The rows, the searches, and their exact answers."""

from __future__ import annotations

import dataclasses
import hashlib
import sys
from pathlib import Path
from typing import Any

import numpy as np

sys.path.append(str(Path(__file__).resolve().parents[1]))

import hard_data
import sets

#: Every peer builds HNSW with these parameters, for the inner product.
M, EF_CONSTRUCTION = 16, 200
#: A row's field `tag` is its key modulo this number.
TAGS = 100
TEXT_BYTES = 150


def fields_of(key: int) -> dict[str, Any]:
    """The fields of a row besides its key and vector."""
    return {"tag": key % TAGS, "text": hashlib.shake_128(str(key).encode()).hexdigest(TEXT_BYTES // 2)}


@dataclasses.dataclass(frozen=True)
class Search:
    """A kind of search."""

    limit: int = 10
    #: Percent of the rows that pass the filter.
    percent: int = 100
    #: Queries in one call.
    batch: int = 1
    with_vectors: bool = False
    with_fields: bool = False
    is_strong: bool = False
    #: Whether all rows are compared, without an index.
    is_exact: bool = False

    def tags(self, query: int) -> range:
        """The tags that pass. They change from query to query, so that no server can reuse a filter's result."""
        first = query % (TAGS - self.percent + 1)
        return range(first, first + self.percent)

    def filter(self, query: int) -> str:
        """The filter, which reads the same in SQL and for Milvus. Empty if all rows pass."""
        tags = self.tags(query)
        return f"tag >= {tags.start} and tag < {tags.stop}" if self.percent < 100 else ""


class Workload:
    """Vectors of length one: `rows` that are indexed, then those that are inserted during searches."""

    def __init__(self, data: Path | None, rows: int | None, queries: int, later: int, hard: list[str]):
        if "dimension" in hard:
            vectors = hard_data.unit(hard_data.slow_spectrum((rows or 60_000) + queries))
            self.queries, base = vectors[:queries], vectors[queries:]
        elif data:
            base, self.queries = sets.real(data, rows, queries)
        else:
            base, self.queries = map(hard_data.unit, sets.synthetic(rows or 100_000, queries, 384))
        self.source = "real vectors" if data else "synthetic vectors"
        if hard:
            self.source += f" (hard: {', '.join(hard)})"
        if "queries" in hard:
            self.queries = hard_data.unit(hard_data.means_of_rows(base, queries))
        if "filters" in hard:
            # The keys in the order of their tags get the rows in the order of their ranks.
            keys = np.argsort(np.arange(len(base)) % TAGS, kind="stable")
            base = base[np.argsort(keys[hard_data.correlated_ranks(base)])]
        self.rows, self.dim = base.shape
        if self.rows < 10 * TAGS or len(self.queries) < 100:
            raise SystemExit(f"{self.rows} rows and {len(self.queries)} queries are too few: at least 1000 and 100")
        #: Identifies the indexed rows.
        self.digest = hashlib.sha256(base.data).hexdigest()
        # Each later row lies between two indexed ones, so that it is among them but no copy.
        pairs = np.random.default_rng(3).integers(self.rows, size=(2, later))
        self.vectors = np.concatenate([base, hard_data.unit(base[pairs[0]] + base[pairs[1]])])
        self._scores = self.queries @ self.vectors.T
        self._worst: dict[tuple[int, range, int, int | None], float] = {}

    def recall(self, search: Search, query: int, found: list[int], rows: int | None = None) -> float:
        """The share of the hits that are as near as the exact answer among the first `rows`, or the indexed ones."""
        tags, scores = search.tags(query), self._scores[query]
        if (asked := (query, tags, search.limit, rows)) not in self._worst:
            tag = np.arange(rows or self.rows) % TAGS
            passing = scores[: len(tag)][(tag >= tags.start) & (tag < tags.stop)]
            self._worst[asked] = np.partition(passing, -search.limit)[-search.limit]
        worst = self._worst[asked]
        return sum(key % TAGS in tags and bool(scores[key] >= worst) for key in set(found)) / search.limit
