"""The rows, the searches, and their exact answers."""

from __future__ import annotations

import dataclasses
import hashlib
import sys
from pathlib import Path

import numpy as np

sys.path.append(str(Path(__file__).resolve().parents[1] / "ann"))

import sets

#: Every server builds HNSW with these parameters, for the inner product.
M, EF_CONSTRUCTION = 16, 200
#: A row's field `tag` is its key modulo this number.
TAGS = 100


@dataclasses.dataclass(frozen=True)
class Search:
    """A kind of search."""

    limit: int = 10
    #: Percent of the rows that pass the filter.
    percent: int = 100
    #: Queries in one call.
    batch: int = 1
    with_vectors: bool = False
    is_strong: bool = False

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

    def __init__(self, folder: Path | None, rows: int | None, queries: int, later: int):
        if folder:
            if not all((folder / name).is_file() for name in ("base_f16.npy", "query_f32.npy")):
                raise SystemExit(
                    f"--data: save your vectors with numpy.save as base_f16.npy and query_f32.npy in {folder}"
                )
            base, self.queries = sets.real(folder, rows, queries)
        else:
            base, self.queries = map(_normalised, sets.synthetic(rows or 100_000, queries, 384))
        self.source = "embeddings" if folder else "synthetic vectors"
        self.rows, self.dim = base.shape
        if self.rows < 10 * TAGS or len(self.queries) < 100:
            raise SystemExit(f"{self.rows} rows and {len(self.queries)} queries are too few: at least 1000 and 100")
        #: Identifies the indexed rows.
        self.digest = hashlib.sha256(base.data).hexdigest()
        # Each later row lies between two indexed ones, so that it is among them but no copy.
        pairs = np.random.default_rng(3).integers(self.rows, size=(2, later))
        self.vectors = np.concatenate([base, _normalised(base[pairs[0]] + base[pairs[1]])])
        self._scores = self.queries @ self.vectors.T

    def recall(self, search: Search, query: int, found: list[int], rows: int | None = None) -> float:
        """The share of the hits that are as near as the exact answer among the first `rows`, or the indexed ones."""
        tags, scores = search.tags(query), self._scores[query]
        tag = np.arange(rows or self.rows) % TAGS
        passing = scores[: len(tag)][(tag >= tags.start) & (tag < tags.stop)]
        worst = np.partition(passing, -search.limit)[-search.limit]
        return sum(key % TAGS in tags and bool(scores[key] >= worst) for key in set(found)) / search.limit


def _normalised(vectors: np.ndarray) -> np.ndarray:
    return vectors / np.linalg.norm(vectors, axis=1, keepdims=True)
