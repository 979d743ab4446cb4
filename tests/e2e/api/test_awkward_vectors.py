"""Indexed searches in vectors that are hard for codes or for graphs find what an exact search finds."""

import bulk
import numpy as np
import pytest
from indexes import wait_for_indexes
from pymilvus import DataType

DIM = 32


def normal(seed, rows):
    return np.random.default_rng(seed).standard_normal((rows, DIM), dtype=np.float32)


def fill(client, name, vectors, metric, layout="compact"):
    """An indexed collection. Two rows in a row have the same text `t`."""
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=DIM)
    schema.add_field("t", DataType.VARCHAR, max_length=8)
    index = client.prepare_index_params()
    index.add_index("v", index_type="HNSW", metric_type=metric, params={"efConstruction": 100, "layout": layout})
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    bulk.insert(client, name, 0, vectors, [str(i // 2) for i in range(len(vectors))])
    client.flush(name)
    wait_for_indexes(client, name)


def search(client, name, queries, limit=10, params=None, **options):
    found = client.search(name, list(queries), limit=limit, search_params={"params": params or {}}, **options)
    return [[hit["id"] for hit in hits] for hits in found]


def recall(found, scores):
    """The share of the rows with the highest scores that were found. `scores` has a row for each query."""
    best = np.argsort(-scores, axis=1)[:, : len(found[0])]
    return np.mean([len(set(ids) & set(right)) / len(right) for ids, right in zip(found, best.tolist(), strict=True)])


@pytest.mark.parametrize("layout", ["compact", "fast"])
def test_near_duplicates_are_told_apart(client, name, layout):
    vectors = normal(1, 8_000)
    members = np.arange(101, 300)
    vectors[members] = vectors[101] + 0.003 * normal(2, len(members))
    fill(client, name, vectors, "L2", layout)
    queries = vectors[members[::5]]
    distances = np.array([((vectors.astype(np.float64) - query) ** 2).sum(axis=1) for query in queries])
    nearest = np.argsort(distances, axis=1).tolist()

    for ef in (10, 64, 2_000):
        assert search(client, name, queries, params={"ef": ef}) == [ids[:10] for ids in nearest], ef
    passing = [[i for i in ids if i % 3][:10] for ids in nearest]
    assert search(client, name, queries, filter="id % 3 != 0") == passing

    query, ids, sorted_distances = queries[:1], nearest[0], np.sort(distances[0])
    inner, outer = (float(sorted_distances[i : i + 2].mean()) for i in (19, 26))
    assert search(client, name, query, limit=30, params={"radius": outer}) == [ids[:27]]
    assert search(client, name, query, limit=5, params={"radius": outer, "range_filter": inner}) == [ids[20:25]]

    first_of_pair = {}
    for i in ids:
        first_of_pair.setdefault(i // 2, i)
    assert search(client, name, query, group_by_field="t") == [list(first_of_pair.values())[:10]]

    pages = client.search_iterator(name, list(query), batch_size=10, limit=150)
    iterated = []
    while page := pages.next():
        iterated += [hit["id"] for hit in page]
    pages.close()
    assert iterated == ids[:150]


def test_inner_products_with_a_dimension_far_from_zero(client, name):
    vectors = normal(3, 6_100)
    vectors[:, 0] = 60 + 0.1 * vectors[:, 0]
    queries, vectors = vectors[:100], vectors[100:]
    fill(client, name, vectors, "IP")
    found = search(client, name, queries, params={"recall": 0.995})
    assert recall(found, queries.astype(np.float64) @ vectors.T) >= 0.97


def test_a_wide_search_among_very_different_lengths_is_exact(client, name):
    lengths = np.random.default_rng(4).lognormal(size=(8_000, 1)).astype(np.float32)
    vectors, queries = normal(5, 8_000) * lengths, normal(6, 3)
    fill(client, name, vectors, "IP")
    found = search(client, name, queries, limit=800, params={"ef": 4_000})
    assert recall(found, queries.astype(np.float64) @ vectors.T) == 1


def test_zero_vectors_do_not_hide_other_rows_by_cosine(client, name):
    vectors, queries = normal(7, 6_000), normal(8, 100)
    vectors /= np.linalg.norm(vectors, axis=1, keepdims=True)
    vectors[::5] = 0
    fill(client, name, vectors, "COSINE")
    assert recall(search(client, name, queries, params={"recall": 0.99}), queries @ vectors.T) >= 0.95
