"""Kinds of queries and filters, with their exact answers."""

from __future__ import annotations

import functools
from pathlib import Path

import faiss
import hard_data
import numpy as np
from sets import Vectors

OWN = "own"
#: The kinds of queries. Which of them is the hardest depends on the rows.
KINDS = (OWN, "stored rows", "means of 5 rows", "means of 20 rows", "shifted")
#: The filters, which go with the set's own queries. Most queries are far from the rows that a correlated one passes.
FILTERS = {"a random tenth": "id % 10 == 0", "a correlated half": "side < 50", "a correlated tenth": "side < 10"}


def sides(rows: np.ndarray) -> np.ndarray:
    """The field `side` of each row: its percentile along one direction."""
    return hard_data.correlated_ranks(rows) * 100 // len(rows)


class Workload:
    """The queries of one of `KINDS` or `FILTERS`. Their exact answers are kept in `folder`."""

    def __init__(self, vectors: Vectors, name: str, limit: int, folder: Path):
        self.vectors, self.name, self.limit = vectors, name, limit
        self.filter = FILTERS.get(name, "")
        self.queries = _queries(vectors, OWN if self.filter else name)
        path = folder / f"{name.replace(' ', '-')}-{limit}.npz"
        if path.is_file() and np.array_equal((kept := np.load(path))["queries"], self.queries):
            nearest = kept["nearest"]
        else:
            nearest = self._nearest()
            folder.mkdir(parents=True, exist_ok=True)
            np.savez(unfinished := path.with_suffix(".part.npz"), queries=self.queries, nearest=nearest)
            unfinished.replace(path)
        farthest = self._distances(np.arange(len(nearest)), nearest).max(axis=1)
        # Real sets have duplicates, so a row counts if it is as near as the last exact hit, up to rounding.
        self._bound = farthest + 1e-6 * np.abs(farthest)

    def stream(self, count: int, seed: int = 0) -> np.ndarray:
        """The numbers of so many queries. They come in random order, and repeat only after all have come."""
        random, size = np.random.default_rng(seed), len(self.queries)
        return np.concatenate([random.permutation(size) for _ in range(0, count, size)])[:count]

    def recalls(self, numbers: np.ndarray, found: np.ndarray) -> np.ndarray:
        """The recall of each of these queries. `found` has a row of keys for each, and -1 where a hit is missing."""
        found = np.sort(found, axis=1)
        is_new = np.diff(found, axis=1, prepend=-1) > 0
        is_near = self._distances(numbers, found) <= self._bound[numbers, None]
        return (is_new & is_near & self._passes[found]).mean(axis=1)

    @functools.cached_property
    def _passes(self) -> np.ndarray:
        rows = self.vectors.rows
        match self.filter.split():
            case ["id", "%", divisor, "==", remainder]:
                return np.arange(len(rows)) % int(divisor) == int(remainder)
            case ["side", "<", percent]:
                return sides(rows) < int(percent)
        return np.ones(len(rows), bool)

    def _nearest(self) -> np.ndarray:
        keys = np.flatnonzero(self._passes)
        if len(keys) < self.limit:
            raise SystemExit(f"{self.vectors.name}, {self.name}: fewer than {self.limit} rows pass. Use more rows")
        rows = self.vectors.rows[keys] if self.filter else self.vectors.rows
        return keys[faiss.knn(self.queries, rows, self.limit, faiss_metric(self.vectors))[1]]

    def _distances(self, numbers: np.ndarray, keys: np.ndarray) -> np.ndarray:
        rows, queries = self.vectors.rows[keys], self.queries[numbers, None].astype(np.float64)
        return ((rows - queries) ** 2 if self.vectors.metric == "L2" else -rows * queries).sum(axis=2)


def faiss_metric(vectors: Vectors) -> int:
    """The metric of these vectors, as Faiss names it."""
    return faiss.METRIC_L2 if vectors.metric == "L2" else faiss.METRIC_INNER_PRODUCT


def _queries(vectors: Vectors, kind: str) -> np.ndarray:
    rows, own = vectors.rows, vectors.queries
    if kind == OWN:
        return own
    if kind == "shifted":
        # As if another model had made them: all move in one direction, by their distance from their mean.
        spread = np.linalg.norm(own - own.mean(axis=0), axis=1).mean()
        queries = own + spread * hard_data.unit(hard_data.random_vectors(1, rows.shape[1]))
    else:
        mixed = {"stored rows": 1, "means of 5 rows": 5, "means of 20 rows": 20}[kind]
        queries = hard_data.means_of_rows(rows, len(own), mixed)
    return hard_data.unit(queries) if vectors.metric == "COSINE" else queries
