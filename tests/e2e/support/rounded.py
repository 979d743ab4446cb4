"""A collection whose `FloatVector` field is stored in 16 bits."""

from collections.abc import Iterable
from typing import Any

import numpy as np
from pymilvus import CollectionSchema, DataType, MilvusClient

DIM = 16
#: Row `i` has vector `i`. Rounding changes nearly all of these values.
VECTORS = np.random.default_rng(1).normal(size=(2000, DIM)).astype(np.float32)


def rounded(vectors: np.ndarray) -> np.ndarray:
    return vectors.astype(np.float16).astype(np.float32)


def schema_of(dim: int = DIM, stored_as: str = "float16", kind: DataType = DataType.FLOAT_VECTOR) -> CollectionSchema:
    schema = MilvusClient.create_schema().add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("n", DataType.INT64, nullable=True).add_field("v", kind, dim=dim)
    schema.fields[-1].params["stored_as"] = stored_as
    return schema


def wide_schema() -> CollectionSchema:
    """The same schema with 32 bits."""
    schema = schema_of()
    del schema.fields[-1].params["stored_as"]
    return schema


def create(client: MilvusClient, name: str, index_type: str = "AUTOINDEX", dim: int = DIM, **params: Any) -> None:
    index = client.prepare_index_params()
    index.add_index("v", index_type=index_type, metric_type="L2", params=params)
    client.create_collection(name, schema=schema_of(dim), index_params=index, consistency_level="Strong")


def rows_of(keys: Iterable[int]) -> list[dict]:
    return [{"id": key, "n": key, "v": VECTORS[key].tolist()} for key in keys]


def is_rounded(client: MilvusClient, name: str, field: str = "v") -> bool:
    """Whether the description of a field, which must be a `FloatVector`, has the parameter."""
    [described] = [it for it in client.describe_collection(name)["fields"] if it["name"] == field]
    assert described["type"] == DataType.FLOAT_VECTOR
    return described["params"].get("stored_as") == "float16"


def check_rows(rows: Iterable[Any], keys: Iterable[int], field: str = "v") -> None:
    """Asserts that these are the rows with these keys, each with exactly its rounded vector."""
    found = {row["id"]: np.float32(list(row[field])).tolist() for row in rows}
    assert found == {key: rounded(VECTORS[key]).tolist() for key in keys}


def check_collection(client: MilvusClient, name: str, keys: Iterable[int], field: str = "v") -> None:
    assert is_rounded(client, name, field)
    check_rows(client.query(name, "id >= 0", [field], consistency_level="Strong"), keys, field)
