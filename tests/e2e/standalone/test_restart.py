"""A server that is stopped and started has the same definitions and rows."""

import pytest
from pymilvus import DataType, MilvusClient
from server import wait_until
from simple_collection import simple_rows

pytestmark = pytest.mark.process


def test_a_restart_changes_nothing(start_server):
    server = start_server()
    client = MilvusClient(server.uri)
    schema = client.create_schema(enable_dynamic_field=True)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=4)
    schema.add_field("n", DataType.INT64)
    index = client.prepare_index_params()
    index.add_index("vector", index_type="HNSW", metric_type="L2", params={"M": 8, "efConstruction": 64})
    index.add_index("n", index_type="STL_SORT")
    client.create_database("other")
    client.create_collection(
        "c", schema=schema, index_params=index, consistency_level="Strong", properties={"note": "x"}
    )
    client.create_alias("c", "a")
    client.create_partition("c", "p")
    client.insert("c", simple_rows(range(100)))
    client.flush("c")
    client.delete("c", ids=[1, 2, 3])
    client.upsert("c", [{"id": 50, "vector": [0, 0, 0, 9], "n": -50, "extra": {"k": [1]}}])
    client.insert("c", simple_rows(range(100, 130)), partition_name="p")
    client.create_collection("gone", dimension=2)
    client.drop_collection("gone")
    client.create_collection("unloaded", dimension=2)
    client.release_collection("unloaded")

    def visible_state(client):
        described = client.describe_collection("c")
        return {
            "collections": sorted(client.list_collections()),
            "databases": sorted(client.list_databases()),
            "fields": described["fields"],
            "id": described["collection_id"],
            "properties": described["properties"],
            "alias": client.describe_alias("a")["collection_name"],
            "partitions": sorted(client.list_partitions("c")),
            "indexes": {i: client.describe_index("c", i)["index_type"] for i in client.list_indexes("c")},
            "states": [client.get_load_state(c)["state"].name for c in ("c", "unloaded")],
            "rows": sorted(
                (r["id"], r["n"], tuple(float(x) for x in r["vector"]), str(r.get("extra")))
                for r in client.query("c", filter="id >= 0", output_fields=["*"])
            ),
            "in p": client.query("c", filter="", output_fields=["count(*)"], partition_names=["p"])[0]["count(*)"],
            "hits": [h["id"] for h in client.search("c", [[110, 1, 0.5, -110]], limit=9)[0]],
        }

    before = visible_state(client)
    assert len(before["rows"]) == 127
    assert before["in p"] == 30
    client.close()
    for end in (server.stop, server.kill9, server.kill9):
        end()
        server.start()
        client = MilvusClient(server.uri)
        wait_until("the collection is loaded", lambda: client.get_load_state("c")["state"].name == "Loaded")
        assert visible_state(client) == before, end.__name__
        client.close()
