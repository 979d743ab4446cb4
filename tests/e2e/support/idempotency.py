"""Writes that carry an idempotency key, and the rows that they should leave."""

from pymilvus import DataType

ROWS = [{"vector": [n, 1.0], "tags": [n]} for n in range(20)]


def key(text: str) -> dict:
    return {"client_request_id": f"idempotency-key:{text}"}


def create(client, name, auto_id=False, shards=2):
    schema = client.create_schema().add_field("id", DataType.INT64, is_primary=True, auto_id=auto_id)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field("tags", DataType.ARRAY, element_type=DataType.INT64, max_capacity=3)
    index = client.prepare_index_params()
    index.add_index("vector", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=index, num_shards=shards, consistency_level="Strong")


def stored(client, name) -> dict:
    return {row["id"]: list(row["tags"]) for row in client.query(name, "id >= 0", output_fields=["tags"])}


def inserted(ids) -> dict:
    return {int(id_): row["tags"] for id_, row in zip(ids, ROWS, strict=True)}
