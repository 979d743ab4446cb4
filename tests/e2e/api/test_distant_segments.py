"""A segment without hits, and the threads that search, change no hit."""

import bulk
import numpy as np
from indexes import wait_for_indexes
from pymilvus import DataType

DIM, EACH = 32, 12_000
RNG = np.random.default_rng(1)
AXES = RNG.standard_normal((20, DIM))
#: The rows of two subjects that are far from each other, and queries about the first.
NEAR, FAR, QUERIES = (
    (RNG.standard_normal((count, 20)) @ AXES + offset).astype("f")
    for count, offset in ((EACH + 1_000, 0), (EACH, 8), (40, 0))
)


def create(client, name, partitions, index_type):
    """A collection with a partition for each pair of the first key and the vectors."""
    schema = client.create_schema().add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=DIM)
    index = client.prepare_index_params()
    index.add_index("v", index_type=index_type, metric_type="L2", params={"efConstruction": 64})
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    for partition, (first, vectors) in partitions.items():
        client.create_partition(name, partition)
        request = bulk.insert_request(name, range(first, first + len(vectors)), vectors)
        request.partition_name = partition
        bulk.send(client, request, timeout=600)


def search(client, name, queries, partitions=None, **params):
    return client.search(name, list(queries), limit=10, partition_names=partitions, search_params={"params": params})


def test_hits_depend_neither_on_a_distant_segment_nor_on_threads(client, name):
    create(client, name, {"near": (0, NEAR), "far": (len(NEAR), FAR)}, "HNSW")
    client.flush(name)
    wait_for_indexes(client, name)
    # Many query vectors are divided among threads, and a single one is not.
    together = [hits.ids for hits in search(client, name, QUERIES)]
    assert [search(client, name, [query])[0].ids for query in QUERIES] == together
    assert [hits.ids for hits in search(client, name, QUERIES, ["near"])] == together
    rows = np.vstack([NEAR, FAR])
    exact = np.argsort((rows**2).sum(axis=1) - 2 * QUERIES @ rows.T)[:, :10]
    assert np.mean([np.isin(true, found) for true, found in zip(exact, together, strict=True)]) >= 0.97
