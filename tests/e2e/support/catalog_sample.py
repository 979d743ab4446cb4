"""Creates one of everything that the catalog can hold, and checks that a server still has it."""

from pymilvus import DataType, MilvusClient

FLUSHED, ROWS = 300, 500


def define(client: MilvusClient) -> None:
    """Creates some of everything that can be defined, with rows of which a part is flushed."""
    client.create_database("shop")
    schema = client.create_schema(enable_dynamic_field=True)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=4)
    index = client.prepare_index_params()
    index.add_index("vector", index_type="HNSW", metric_type="L2", params={"M": 8, "efConstruction": 40})
    client.create_collection("books", schema=schema, index_params=index, consistency_level="Strong")
    client.create_partition("books", "old")
    client.create_alias("books", "novels")
    client.create_collection("dropped", dimension=2)
    client.drop_collection("dropped")
    insert(client, range(FLUSHED))
    client.flush("books")
    insert(client, range(FLUSHED, ROWS))
    client.delete("books", ids=[0, FLUSHED])


def insert(client: MilvusClient, keys) -> None:
    """Inserts rows with these keys."""
    client.insert("books", [{"id": n, "vector": [n, 1.0, 2.0, 3.0], "name": f"book {n}"} for n in keys])


def definitions(client: MilvusClient) -> dict:
    """What `define` created, as the server describes it."""
    found = client.describe_collection("books")
    return {
        "databases": sorted(client.list_databases()),
        "collections": sorted(client.list_collections()),
        "schema": {k: v for k, v in found.items() if "timestamp" not in k},
        "partitions": sorted(client.list_partitions("books")),
        "alias": client.describe_alias("novels")["collection_name"],
        "index": client.describe_index("books", "vector")["index_type"],
    }


def rows(client: MilvusClient) -> list:
    """All rows, in order of keys."""
    found = client.query("books", filter="id >= 0", output_fields=["*"], limit=10 * ROWS)
    return sorted((row["id"], row["name"], *row["vector"]) for row in found)


def check_usable(client: MilvusClient, expect: tuple[dict, list]) -> None:
    """Everything is as before, and can be changed."""
    assert (definitions(client), rows(client)) == expect
    hits = client.search("novels", [[7.0, 1.0, 2.0, 3.0]], limit=1, output_fields=["name"])
    assert hits[0][0]["entity"]["name"] == "book 7"
    insert(client, [10_000])
    client.flush("books")
    assert len(rows(client)) == len(expect[1]) + 1
    client.delete("books", ids=[10_000])
    client.create_collection("later", dimension=2)
    client.drop_collection("later")
