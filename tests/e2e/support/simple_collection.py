"""Rows for the fixture `simple`."""

from __future__ import annotations


def simple_rows(ids):
    """Rows for `simple`. All values follow from the key."""
    return [{"id": i, "vector": [float(i), 1.0, 0.5, -float(i)], "n": i * 10} for i in ids]
