"""The sets of vectors that are searched, with their filters and exact answers, as plain files.

A set is a folder. Every file is a little-endian array without a header, so that a program in any language reads it:

    base.f32  queries.f32       rows of `dim` numbers
    truth.i32                   the rows nearest to each query, nearest first, `TOP_K` per query
    filter_P.u8  truth_P.i32    a byte per row, 1 where the filter passes (P is one of `FILTERS`), and its answers
    set.json                    rows, queries, dim, metric, filters
"""

from __future__ import annotations

import dataclasses
import json
from pathlib import Path

import numpy as np

TOP_K = 10
#: Percent of the rows that a filter passes. 100 stands for no filter. `correlated` passes the tenth of the rows that
#: lies farthest in one direction, as a filter by topic does: most queries are far from all rows that pass.
FILTERS = ("100", "50", "10", "1", "correlated")


@dataclasses.dataclass(frozen=True)
class VectorSet:
    """A set on disk."""

    folder: Path
    rows: int
    queries: int
    dim: int
    #: `ip` (rows have length one, so this is cosine as well) or `l2`.
    metric: str

    @property
    def name(self) -> str:
        return self.folder.name

    def truth(self, passing: str) -> np.ndarray:
        """The exact answers, a row per query."""
        name = "truth.i32" if passing == "100" else f"truth_{passing}.i32"
        return np.fromfile(self.folder / name, dtype="<i4").reshape(self.queries, TOP_K)

    def recall(self, passing: str, found: np.ndarray) -> float:
        """The share of the exact answers that were found. `found` has -1 where there is no answer."""
        matches = (found[:, :, None] == self.truth(passing)[:, None, :]).any(axis=1)
        return float(matches.mean())


def real(folder: Path, rows: int | None, queries: int) -> tuple[np.ndarray, np.ndarray]:
    """Embeddings from `base_f16.npy` and `query_f32.npy`, normalised."""
    missing = [name for name in ("base_f16.npy", "query_f32.npy") if not (folder / name).is_file()]
    if missing:
        raise SystemExit(
            f"{folder} has no {' and no '.join(missing)}: save your vectors there with numpy.save, or measure "
            "the synthetic set alone with --sets synthetic"
        )
    base = np.load(folder / "base_f16.npy", mmap_mode="r")[:rows].astype(np.float32)
    asked = np.load(folder / "query_f32.npy", mmap_mode="r")[:queries].astype(np.float32)
    for array in (base, asked):
        array /= np.maximum(np.linalg.norm(array, axis=1, keepdims=True), 1e-30)
    return base, asked


class Clusters:
    """Clusters of uneven size. Each spreads along 24 directions of its own, so the set is locally of low dimension,
    as embeddings are."""

    SPREAD = 24

    def __init__(self, random: np.random.Generator, rows: int, dim: int):
        self.count = count = max(rows // 250, 1)
        self.centres = random.standard_normal((count, 32), np.float32) @ random.standard_normal((32, dim), np.float32)
        self.shared = random.standard_normal((64, dim), np.float32)
        self.directions = np.stack([random.permutation(64)[: self.SPREAD] for _ in range(count)])
        self._random = random

    def members(self, rows: int) -> np.ndarray:
        """The cluster of each of these rows."""
        weights = 1 / (np.arange(self.count) + 50.0)
        return self._random.choice(self.count, rows, p=weights / weights.sum())

    def offsets(self, rows: int) -> np.ndarray:
        """How far each of these rows lies from its centre, along the directions of its cluster."""
        scales = np.geomspace(1, 0.2, self.SPREAD, dtype=np.float32)
        return self._random.standard_normal((rows, self.SPREAD), np.float32) * scales


def synthetic(rows: int, queries: int, dim: int = 128) -> tuple[np.ndarray, np.ndarray]:
    """Rows and queries from the same `Clusters`."""
    random = np.random.default_rng(7)
    clusters = Clusters(random, rows, dim)
    members = clusters.members(rows + queries)
    vectors = np.empty((rows + queries, dim), np.float32)
    for cluster in range(clusters.count):
        here = np.flatnonzero(members == cluster)
        inner = clusters.offsets(len(here))
        noise = random.standard_normal((len(here), dim), np.float32) * np.float32(0.2)
        vectors[here] = 0.5 * clusters.centres[cluster] + inner @ clusters.shared[clusters.directions[cluster]] + noise
    return vectors[:rows], vectors[rows:]


def prepare(folder: Path, base: np.ndarray, queries: np.ndarray, metric: str) -> VectorSet:
    """Writes a set with filters and exact answers, unless it is there already."""
    described = {"rows": len(base), "queries": len(queries), "dim": base.shape[1], "metric": metric}
    made = VectorSet(folder, **described)
    described["filters"] = list(FILTERS)
    head = folder / "set.json"
    if head.is_file() and json.loads(head.read_text()) == described:
        return made
    folder.mkdir(parents=True, exist_ok=True)
    base.astype("<f4").tofile(folder / "base.f32")
    queries.astype("<f4").tofile(folder / "queries.f32")
    random = np.random.default_rng(5)
    for passing in FILTERS:
        if passing == "correlated":
            along = base @ (base[0] - base.mean(axis=0))
            passes = along >= np.quantile(along, 0.9)
        else:
            passes = random.random(len(base)) < int(passing) / 100
        rows = np.flatnonzero(passes)
        if len(rows) < TOP_K:
            raise SystemExit(f"{len(base)} rows are too few for the filter {passing}: use more --rows")
        answers = rows[_nearest(base[rows], queries, metric)].astype("<i4")
        if passing == "100":
            answers.tofile(folder / "truth.i32")
        else:
            passes.astype(np.uint8).tofile(folder / f"filter_{passing}.u8")
            answers.tofile(folder / f"truth_{passing}.i32")
    head.write_text(json.dumps(described))  # last: without it the set counts as unfinished
    return made


def _nearest(base: np.ndarray, queries: np.ndarray, metric: str) -> np.ndarray:
    import faiss

    index = (faiss.IndexFlatIP if metric == "ip" else faiss.IndexFlatL2)(base.shape[1])
    index.add(np.ascontiguousarray(base))
    return index.search(np.ascontiguousarray(queries), TOP_K)[1]
