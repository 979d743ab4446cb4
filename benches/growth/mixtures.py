"""Any number of rows that are derived from real embeddings, and their exact answers."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import numpy as np
import sets

LIMIT = 10
SUBJECTS = 20
#: The weight of the second embedding in a row.
ADMIXTURE = 0.6


def normalized(vectors: np.ndarray) -> np.ndarray:
    """Scales each vector to length one."""
    return vectors / np.linalg.norm(vectors, axis=1, keepdims=True)


class Embeddings:
    """Real rows and queries in `dim` dimensions: their principal components, rotated at random."""

    def __init__(self, folder: Path, dim: int):
        rows, queries = sets.real(folder, None, 1_000)
        random = np.random.default_rng(1)
        centre = rows.mean(axis=0)
        rows -= centre
        components = np.linalg.svd(rows.T @ rows)[0][:, :dim]
        # The rotation spreads the variance over all dimensions, as a model does.
        rotation = np.linalg.qr(random.standard_normal((dim, components.shape[1]), np.float32))[0]
        projection = components @ rotation.T
        self.dim = dim
        self.rows = normalized(rows @ projection)
        self.queries = normalized((queries - centre) @ projection)
        #: The subject of a row is the nearest of a few rows that were drawn at random.
        self.subjects = (self.rows @ random.choice(self.rows, SUBJECTS, replace=False).T).argmax(axis=1)

    def query(self, number: int) -> np.ndarray:
        """Returns a query. After the last one, they begin again."""
        return self.queries[number % len(self.queries)]


class Mixtures:
    """Rows that each mix two embeddings. A row's key is its number, and its vector is calculated on demand."""

    def __init__(self, real: Embeddings, count: int):
        random = np.random.default_rng(2)
        self.real = real
        self.keys = np.arange(count)
        self._main, self._other = random.integers(len(real.rows), size=(2, count))
        self.subjects = real.subjects[self._main]
        #: One row in a hundred has each tag, whatever its vector is.
        self.tags = random.integers(100, size=count)
        self._lengths = np.concatenate([np.linalg.norm(self._sums(part), axis=1) for part in chunks(self.keys, 10_000)])

    def vectors(self, keys: np.ndarray) -> np.ndarray:
        """The vectors of these rows."""
        return normalized(self._sums(keys))

    def arrival(self, drifts: bool = False) -> np.ndarray:
        """The keys in the order of their arrival: at random, or two subjects at a time if the subject `drifts`."""
        moments = np.random.default_rng(3).random(len(self.keys))
        return np.argsort(2 * moments + self.subjects if drifts else moments)

    def nearest(self, query: int, among: np.ndarray) -> set[int]:
        """The exact answer of the query with this number, among the rows with these keys."""
        if len(among) <= LIMIT:
            return set(among.tolist())
        products = self.real.rows @ self.real.query(query)
        scores = (products[self._main[among]] + ADMIXTURE * products[self._other[among]]) / self._lengths[among]
        return set(among[np.argpartition(scores, -LIMIT)[-LIMIT:]].tolist())

    def _sums(self, keys: np.ndarray) -> np.ndarray:
        return self.real.rows[self._main[keys]] + ADMIXTURE * self.real.rows[self._other[keys]]


def chunks(keys: np.ndarray, size: int) -> Iterator[np.ndarray]:
    """Cuts the keys into consecutive parts of at most this size."""
    return (keys[first : first + size] for first in range(0, len(keys), size))
