"""The second part of the data in `tests/released/`: texts, further kinds of index, an added field, and a user.

All values follow from the number of a row.
"""

from contextlib import closing

import numpy as np
from pymilvus import DataType, Function, FunctionType, MilvusClient
from server import wait_until

ROWS = 1500
FLUSHED = 1400
DELETED = range(0, 100, 9)
ALIVE = [i for i in range(ROWS) if i not in DELETED]
USER, PASSWORD, ROLE = "stored_user", "stored-password", "stored_role"

VECTORS = np.random.default_rng(6).standard_normal((ROWS, 8)).astype(np.float32)
#: The last two have terms that depend on the version of the analyzer.
PLACES = ("harbour", "old mill", "north gate", "Mu\u0308nchen", "नमस्ते")


def text(i: int) -> str:
    """The text of the row with key `i`."""
    return f"{PLACES[i % 5]} lot{i % 37} " + "bay " * (i % 4)


def row(i: int) -> dict:
    """The row with key `i`. Those after the flush have the field that was added."""
    values = {"id": i, "body": text(i), "v": VECTORS[i].tolist(), "j": {"k": i % 19}}
    return values | ({"added": i} if i >= FLUSHED else {})


def store(uri: str) -> None:
    """Stores the collection `texts`, indexed but for its last rows, and a user who may read it."""
    with closing(MilvusClient(uri)) as client:
        schema = client.create_schema()
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("body", DataType.VARCHAR, max_length=128, enable_analyzer=True, enable_match=True)
        schema.add_field("terms", DataType.SPARSE_FLOAT_VECTOR)
        schema.add_field("v", DataType.FLOAT_VECTOR, dim=8)
        schema.add_field("j", DataType.JSON)
        schema.add_function(Function("bm25", FunctionType.BM25, ["body"], ["terms"]))
        index = client.prepare_index_params()
        index.add_index("terms", index_type="SPARSE_INVERTED_INDEX", metric_type="BM25")
        index.add_index("v", index_type="HNSW", metric_type="COSINE", params={"M": 8, "layout": "fast"})
        path = {"json_path": 'j["k"]', "json_cast_type": "double"}
        index.add_index("j", index_type="INVERTED", index_name="k", params=path)
        client.create_collection("texts", schema=schema, index_params=index, consistency_level="Strong")
        client.insert("texts", [row(i) for i in range(FLUSHED)])
        client.flush("texts")

        def is_indexed() -> bool:
            described = [client.describe_index("texts", name) for name in client.list_indexes("texts")]
            return all(one["indexed_rows"] == FLUSHED for one in described)

        wait_until("the flushed rows have their indexes", is_indexed, timeout=120)
        client.add_collection_field("texts", "added", DataType.INT64, nullable=True)
        client.delete("texts", ids=list(DELETED))
        client.insert("texts", [row(i) for i in range(FLUSHED, ROWS)])
        client.create_user(USER, PASSWORD)
        client.create_role(ROLE)
        client.grant_privilege_v2(ROLE, "CollectionReadOnly", "texts", db_name="default")
        client.grant_role(USER, ROLE)
