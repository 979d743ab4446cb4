"""The third part of the data in `tests/released/`: a collection with namespaces, which all use the same keys.

All values follow from the namespace and the key of a row.
"""

from contextlib import closing
from typing import Any

from pymilvus import DataType, MilvusClient

ROWS = 60
FLUSHED = 50
#: The keys that each namespace has in the end. A delete must not have touched the same key in another namespace.
ALIVE = {"acme": range(5, ROWS), "Zoë's shop": range(ROWS)}
DROPPED = "closed"


def row(namespace: str, key: int) -> dict[str, Any]:
    """The row with this key in this namespace. `owner` is a dynamic field."""
    return {"id": key, "v": [float(key), float(len(namespace))], "owner": namespace}


def store(uri: str) -> None:
    """Stores the collection `tenants`. Inserts, deletes and the drop of a namespace follow its flush."""
    with closing(MilvusClient(uri)) as client:
        schema = client.create_schema(enable_namespace=True, enable_dynamic_field=True)
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
        index = client.prepare_index_params()
        index.add_index("v", index_type="AUTOINDEX", metric_type="L2")
        client.create_collection("tenants", schema=schema, index_params=index, consistency_level="Strong")

        def insert(keys: range) -> None:
            for namespace in (*ALIVE, DROPPED):
                client.insert("tenants", [row(namespace, key) for key in keys], namespace=namespace)

        insert(range(FLUSHED))
        client.flush("tenants")
        insert(range(FLUSHED, ROWS))
        client.delete("tenants", filter="id < 5", partition_name="acme")
        client.drop_partition("tenants", DROPPED)
