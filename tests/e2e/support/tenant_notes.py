"""Collections whose tenants are namespaces, with a key `id`, a `text` and a `vector`."""

from collections.abc import Iterable
from typing import Any

from pymilvus import DataType, MilvusClient
from pymilvus.client.types import LoadState
from server import wait_until


def create(client: MilvusClient, name: str, **options: Any) -> None:
    """Creates and loads a collection with namespaces and two shards."""
    schema = client.create_schema(enable_dynamic_field=True, enable_namespace=True)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("text", DataType.VARCHAR, max_length=99)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
    indexes = client.prepare_index_params("vector", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=indexes, num_shards=2, **options)


def put(client: MilvusClient, name: str, namespace: str, keys: Iterable[int], text: str) -> None:
    """Writes rows that all have the same text."""
    client.insert(name, [{"id": key, "text": text, "vector": [key, 0]} for key in keys], namespace=namespace)


def contents(client: MilvusClient, name: str) -> dict[str, dict[int, str]]:
    """The text of each row, by namespace and key."""

    def texts(namespace: str) -> dict[int, str]:
        rows = client.query(name, "text != ''", ["text"], namespace=namespace, consistency_level="Strong")
        return {row["id"]: row["text"] for row in rows}

    wait_until("it is loaded", lambda: client.get_load_state(name)["state"] == LoadState.Loaded)
    return {namespace: texts(namespace) for namespace in client.list_partitions(name)}
