"""Documents and queries with a vector for each token, as ColBERT makes them: synthetic ones, or those in files."""

from __future__ import annotations

import dataclasses
from pathlib import Path

import numpy as np

DIM = 128
DOCUMENT_TOKENS = 64
QUERY_TOKENS = 32
#: The other tokens of a query are expansions, as ColBERT's [MASK] tokens are.
QUERY_WORDS = 8
WORDS = 30_000
#: Words come in groups of this many that mean about the same.
SYNONYMS = 5
TOPIC_WORDS = 300
DOCUMENTS_PER_TOPIC = 100


@dataclasses.dataclass(frozen=True)
class Tokens:
    """Vectors of length one."""

    #: Those of all documents, one after the other.
    vectors: np.ndarray
    #: Where each document begins, and then the number of vectors.
    offsets: np.ndarray
    #: Queries x tokens x dimensions.
    queries: np.ndarray

    def documents(self) -> list[np.ndarray]:
        """The vectors of each document."""
        return np.split(self.vectors, self.offsets[1:-1])

    def scores(self, query: np.ndarray) -> np.ndarray:
        """MaxSim of every document, by matrix products whose results stay in the processor's cache."""
        parts = []
        for first in range(0, len(self.offsets) - 1, 64):
            offsets = self.offsets[first : first + 65]
            products = query @ self.vectors[offsets[0] : offsets[-1]].T
            parts.append(np.maximum.reduceat(products, offsets[:-1] - offsets[0], axis=1).sum(axis=0))
        return np.concatenate(parts)


def unit(vectors: np.ndarray) -> np.ndarray:
    """Scaled to length one."""
    return (vectors / np.linalg.norm(vectors, axis=-1, keepdims=True)).astype(np.float32)


def real(folder: Path, documents: int, queries: int) -> Tokens:
    """From `tokens.npy` (vectors x dimensions), `lengths.npy` (at least 1 for each document) and `token_queries.npy`."""
    offsets = np.concatenate([[0], np.cumsum(np.load(folder / "lengths.npy")[:documents], dtype=np.int64)])
    vectors = np.load(folder / "tokens.npy", mmap_mode="r")[: offsets[-1]].astype(np.float32)
    return Tokens(unit(vectors), offsets, unit(np.load(folder / "token_queries.npy")[:queries].astype(np.float32)))


def synthetic(documents: int, queries: int) -> Tokens:
    """Texts about two topics each, in words whose frequencies follow Zipf's law.

    A token's vector is mostly that of its word, and a little that of its neighbours, of its text's topics, and noise.
    So the same word in two texts has a cosine of about 0.7, and frequent words have thousands of such matches. A query
    has some words of one document, some of them replaced by synonyms, and none of that document's noise.
    """
    random = np.random.default_rng(7)

    def noise(*shape: int) -> np.ndarray:
        return random.standard_normal((*shape, DIM), dtype=np.float32) / np.float32(DIM**0.5)

    def zipf(count: int, *shape: int) -> np.ndarray:
        return (count ** random.random(shape)).astype(np.int64) - 1

    # The synonyms of a word are equally far apart in the list by frequency.
    meanings = np.tile(noise(WORDS // SYNONYMS), (SYNONYMS, 1))
    lexicon = unit(0.7 * meanings + 0.7 * noise(WORDS) + 0.25 * noise())
    topics = noise(max(documents // DOCUMENTS_PER_TOPIC, 2))
    vocabularies = random.integers(100, WORDS, (len(topics), TOPIC_WORDS))

    def in_context(words: np.ndarray, about: np.ndarray) -> np.ndarray:
        plain = lexicon[words]
        context = 0.25 * (np.roll(plain, 1, axis=1) + np.roll(plain, -1, axis=1))
        return unit(plain + context + 0.2 * topics[about].sum(axis=1, keepdims=True) + 0.45 * noise(*words.shape))

    shape = (documents, DOCUMENT_TOKENS)
    about = random.integers(len(topics), size=(documents, 2))
    topic_of_word = np.take_along_axis(about, random.integers(2, size=shape), axis=1)
    of_topics = vocabularies[topic_of_word, zipf(TOPIC_WORDS, *shape)]
    words = np.where(random.random(shape) < 0.4, of_topics, zipf(WORDS, *shape))
    vectors = np.empty((*shape, DIM), np.float32)
    for first in range(0, documents, 500):
        vectors[first : first + 500] = in_context(words[first : first + 500], about[first : first + 500])

    sources = random.integers(documents, size=queries)
    asked = random.permuted(words[sources], axis=1)[:, :QUERY_WORDS]
    asked = np.where(random.random(asked.shape) < 0.25, (asked + WORDS // SYNONYMS) % WORDS, asked)
    own = in_context(asked, about[sources])
    repeated = own[:, np.arange(QUERY_TOKENS - QUERY_WORDS) % QUERY_WORDS]
    expansions = unit(repeated + own.mean(axis=1, keepdims=True) + 0.6 * noise(*repeated.shape[:2]))
    offsets = np.arange(documents + 1) * DOCUMENT_TOKENS
    return Tokens(vectors.reshape(-1, DIM), offsets, np.concatenate([own, expansions], axis=1))
