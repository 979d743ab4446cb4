"""The vectors that benchmarks store and search: those that `--data` names, and synthetic clusters."""

from __future__ import annotations

import dataclasses
from pathlib import Path

import hard_data
import numpy as np
import public_sets

#: Synthetic sets that are hard for indexes: what makes them, their rows, and their metric.
HARD = {
    "slow-spectrum": (hard_data.slow_spectrum, 60_000, "L2"),
    "random": (hard_data.random_vectors, 20_000, "L2"),
    "long-rows": (hard_data.long_rows, 30_000, "IP"),
}
#: The help of every `--data`.
DATA_HELP = (
    f"a folder with base_f16.npy and query_f32.npy, a .npy file whose last {public_sets.QUERIES:,} rows are the "
    f"queries, or one of {', '.join([*public_sets.ROWS, *HARD])}"
)


@dataclasses.dataclass(frozen=True)
class Vectors:
    """Rows, and queries that are not among them, as 32-bit floats."""

    name: str
    rows: np.ndarray
    queries: np.ndarray
    #: `L2`, `IP` or `COSINE`. With `COSINE`, all vectors have length one.
    metric: str


def load(data: Path, rows: int | None, queries: int, metric: str | None = None) -> Vectors:
    """At most so many rows and queries of `--data`. Without a `metric`, integers get `L2` and floats `COSINE`."""
    name = data.absolute().name.removesuffix(".npy")
    if data.is_dir():
        base, asked = _matrix(data / "base_f16.npy"), _matrix(data / "query_f32.npy")
    elif data.is_file():
        base, asked = _split(data)
    elif str(data) in public_sets.ROWS:
        rows = rows or public_sets.ROWS[name]
        base, asked = _split(public_sets.file(name, rows))
    elif str(data) in HARD:
        make, usual_rows, usual_metric = HARD[name]
        base, asked, metric = make(rows or usual_rows), make(queries, seed=3), metric or usual_metric
    else:
        raise SystemExit(f"--data: there is no {data}. Name {DATA_HELP}")
    if base.shape[1] != asked.shape[1]:
        raise SystemExit(f"--data: the rows in {data} have {base.shape[1]} dimensions, its queries {asked.shape[1]}")
    metric = metric or ("L2" if base.dtype.kind in "iu" else "COSINE")
    base, asked = np.array(base[:rows], np.float32, order="C"), np.array(asked[:queries], np.float32, order="C")
    if metric == "COSINE":
        base, asked = hard_data.unit(base), hard_data.unit(asked)
    return Vectors(name, base, asked, metric)


def real(data: Path, rows: int | None, queries: int) -> tuple[np.ndarray, np.ndarray]:
    """Rows and queries of `--data` with length one, for benchmarks that search every set with the same metric."""
    vectors = load(data, rows, queries, "COSINE")
    return vectors.rows, vectors.queries


def _matrix(path: Path) -> np.ndarray:
    remedy = "Save your vectors there with numpy.save, one in each row"
    try:
        matrix = np.load(path, mmap_mode="r")
    except OSError as error:
        raise SystemExit(f"--data: can't read {path}: {error.strerror}. {remedy}") from None
    except (ValueError, EOFError):
        matrix = None
    if not isinstance(matrix, np.ndarray) or matrix.ndim != 2 or matrix.dtype.kind not in "iuf":
        raise SystemExit(f"--data: {path} is not a matrix of numbers. {remedy}")
    return matrix


def _split(path: Path) -> tuple[np.ndarray, np.ndarray]:
    matrix, queries = _matrix(path), public_sets.QUERIES
    if len(matrix) <= queries:
        raise SystemExit(f"--data: {path} has only {len(matrix):,} vectors, and the last {queries:,} are its queries")
    return matrix[:-queries], matrix[-queries:]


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
