"""The data in the archives of `tests/released/`. All values follow from the number of a row."""

import numpy as np
from pymilvus import DataType, MilvusClient

ROWS = 3000
FLUSHED = 2800
DELETED = range(0, 200, 3)
#: Rows that are written again after the flush.
UPSERTED = range(500, 700)
ALIVE = [i for i in range(ROWS) if i not in DELETED]

_random = np.random.default_rng(5)
VECTORS = _random.standard_normal((ROWS, 16)).astype(np.float32)
BITS = _random.integers(0, 256, (ROWS, 4), dtype=np.uint8)


def row(i: int, generation: int = 0) -> dict:
    """The row with key `i`. Its generation is 1 when it was written again."""
    return {
        "id": i,
        "v": VECTORS[i].tolist(),
        "b": BITS[i].tobytes(),
        "s": {i % 50: 1.0, 100 + i % 7: 0.5},
        "name": f"Zoë {i % 97} '\"%_",
        "n": 3 * i - 10**12,
        "f": i / 7,
        "flag": i % 3 == 0,
        "j": {"a": {"b": i % 11}, "t": [1, i % 5], "x": None if i % 2 else "y"},
        "arr": [i % 4, i % 9],
        "opt": None if i % 5 == 0 else i,
        "gen": generation,
        "extra": f"dyn{i % 13}",
    }


def create(client: MilvusClient) -> None:
    """Creates the collection `stored` with an index of each kind, and an alias of it."""
    schema = client.create_schema(enable_dynamic_field=True)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=16)
    schema.add_field("b", DataType.BINARY_VECTOR, dim=32)
    schema.add_field("s", DataType.SPARSE_FLOAT_VECTOR)
    schema.add_field("name", DataType.VARCHAR, max_length=64)
    schema.add_field("n", DataType.INT64)
    schema.add_field("f", DataType.DOUBLE)
    schema.add_field("flag", DataType.BOOL)
    schema.add_field("j", DataType.JSON)
    schema.add_field("arr", DataType.ARRAY, element_type=DataType.INT32, max_capacity=8)
    schema.add_field("opt", DataType.INT64, nullable=True)
    schema.add_field("gen", DataType.INT32, default_value=0)
    index = client.prepare_index_params()
    index.add_index("v", index_type="HNSW", metric_type="L2", params={"M": 8, "efConstruction": 64})
    index.add_index("b", index_type="BIN_FLAT", metric_type="HAMMING")
    index.add_index("s", index_type="SPARSE_INVERTED_INDEX", metric_type="IP")
    index.add_index("name", index_type="INVERTED")
    index.add_index("n", index_type="STL_SORT")
    client.create_collection("stored", schema=schema, index_params=index, consistency_level="Strong", num_shards=2)
    client.create_alias("stored", "stored_alias")


def store(uri: str) -> None:
    """Stores everything: rows in files and rows that are only in the log, and a second database with partitions."""
    client = MilvusClient(uri)
    create(client)
    client.insert("stored", [row(i) for i in range(FLUSHED)])
    client.flush("stored")
    client.delete("stored", ids=list(DELETED))
    client.upsert("stored", [row(i, 1) for i in UPSERTED])
    client.insert("stored", [row(i) for i in range(FLUSHED, ROWS)])
    client.create_database("other")
    client.close()

    other = MilvusClient(uri, db_name="other")
    other.create_collection(
        "quick", dimension=4, id_type="string", max_length=32, metric_type="COSINE", consistency_level="Strong"
    )
    other.insert("quick", [{"id": f"k{i}", "vector": [1.0, i, 0.0, 0.0], "part": "p"} for i in range(50)])
    other.create_partition("quick", "p2")
    other.insert("quick", [{"id": "in2", "vector": [0.0, 0.0, 1.0, 0.0]}], partition_name="p2")
    other.close()
