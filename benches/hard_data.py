"""Rows, queries and filters on which indexes find less than on embeddings with their own queries."""

from __future__ import annotations

import numpy as np


def unit(vectors: np.ndarray) -> np.ndarray:
    """The vectors, scaled to length one."""
    return (vectors / np.maximum(np.linalg.norm(vectors, axis=1, keepdims=True), 1e-30)).astype(np.float32)


def random_vectors(count: int, dim: int = 128, seed: int = 1) -> np.ndarray:
    """Gaussian vectors without any structure."""
    return np.random.default_rng(seed).standard_normal((count, dim), np.float32)


def slow_spectrum(count: int, dim: int = 100, seed: int = 1) -> np.ndarray:
    """Gaussian vectors whose variance falls slowly from axis to axis, so their intrinsic dimension is high."""
    return random_vectors(count, dim, seed) * np.arange(1, dim + 1, dtype=np.float32) ** np.float32(-0.3)


def long_rows(count: int, dim: int = 96, seed: int = 1) -> np.ndarray:
    """Clusters in which one row in 400 is five times as long. Those rows have the largest inner products."""
    centres = random_vectors(50, dim, seed=0)[np.random.default_rng(seed).integers(0, 50, count)]
    vectors = centres + random_vectors(count, dim, seed) / 2
    vectors[::400] *= 5
    return vectors


def means_of_rows(rows: np.ndarray, count: int, of: int = 5, seed: int = 2) -> np.ndarray:
    """Queries as a recommender makes them. They lie between the rows."""
    return rows[np.random.default_rng(seed).integers(0, len(rows), (count, of))].mean(axis=1)


def correlated_ranks(rows: np.ndarray) -> np.ndarray:
    """The rank of each row along one direction. A range of ranks passes rows that are far from most queries."""
    return np.argsort(np.argsort(rows @ (rows.mean(axis=0) - rows[0])))
