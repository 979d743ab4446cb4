"""The BM25 formula in 64 bits, over the texts that should be there."""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Mapping

K1, B = 1.2, 0.75


def words(text: str) -> list[str]:
    """What the standard analyzer makes of ASCII words without punctuation."""
    return re.findall(r"[a-z0-9]+", text.lower())


def bm25(texts: Mapping[int, str], query: str, k1: float = K1, b: float = B) -> dict[int, float]:
    """The score of each text that has a word of the query."""
    frequencies = {key: Counter(words(text)) for key, text in texts.items()}
    lengths = {key: found.total() for key, found in frequencies.items()}
    average = sum(lengths.values()) / max(len(lengths), 1)
    rows_with = Counter(word for found in frequencies.values() for word in found)
    scores: dict[int, float] = {}
    for word, times in Counter(words(query)).items():
        n = rows_with[word]
        weight = times * math.log(1 + (len(texts) - n + 0.5) / (n + 0.5))
        for key, found in frequencies.items():
            if f := found[word]:
                part = f * (k1 + 1) / (f + k1 * (1 - b + b * lengths[key] / average))
                scores[key] = scores.get(key, 0.0) + weight * part
    return scores


def assert_scores(hits, want: Mapping[int, float], limit: int) -> None:
    """The hits must be the best of `want`, with their scores. Equal scores may come in any order."""
    got = [hit["distance"] for hit in hits]
    best = sorted(want.values(), reverse=True)[:limit]
    assert len(got) == len(best), (hits, want)
    assert all(abs(a - b) < 1e-4 for a, b in zip(got, best, strict=True)), (hits, want)
    assert len({hit["id"] for hit in hits}) == len(hits)
    assert all(abs(hit["distance"] - want[hit["id"]]) < 1e-4 for hit in hits), (hits, want)
