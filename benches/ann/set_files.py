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
