"""A collection that is larger than the cache is read from the bucket by ranges."""

import numpy as np
import pytest
from pymilvus import DataType, MilvusClient, MilvusException
from s3 import S3, S3Proxy
from server import wait_until

pytestmark = pytest.mark.process

DIM = 128
ROWS = 5_000
LISTS = 16
#: The vectors alone take 2.5 MB.
CACHE = 1 << 20
VECTORS = np.random.default_rng(3).standard_normal((ROWS, DIM), dtype=np.float32)


@pytest.fixture
def bucket(tmp_path):
    """The environment for a server, and the proxy through which it reaches its bucket."""
    s3 = S3(tmp_path).start()
    proxy = S3Proxy(s3)
    yield s3.env(retries_max="0") | s3.behind(proxy), proxy
    proxy.stop()
    s3.stop()


def _fill(client):
    schema = client.create_schema(enable_dynamic_field=True)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=DIM)
    schema.add_field("n", DataType.INT64, nullable=True)
    schema.add_field("text", DataType.VARCHAR, max_length=64)
    schema.add_field("flat", DataType.FLOAT_VECTOR, dim=2)
    index = client.prepare_index_params()
    index.add_index("vector", index_type="IVF_RABITQ", metric_type="L2", params={"nlist": LISTS})
    index.add_index("flat", index_type="FLAT", metric_type="L2")
    client.create_collection("c", schema=schema, index_params=index, consistency_level="Strong")
    rows = [
        {"id": i, "vector": v, "n": i % 10 or None, "text": f"row {i}", "flat": v[:2], "tag": i % 3}
        for i, v in enumerate(VECTORS)
    ]
    client.insert("c", rows)
    client.flush("c")
    wait_until("the index is built", lambda: not client.describe_index("c", "vector")["pending_index_rows"], 120)
    # Some deletes are in a delete log, and some only in the log.
    client.delete("c", ids=list(range(0, ROWS, 50)))
    client.flush("c")
    client.delete("c", ids=[1, 2])


def _answers(client):
    """With all lists, the hits do not depend on whether the index is served yet."""

    def plain(hits):
        return [(hit["id"], hit["distance"], dict(hit["entity"])) for hit in hits]

    def search(field="vector", queries=VECTORS[:2], **options):
        params = {"params": {"nprobe": LISTS}}
        found = client.search("c", queries, anns_field=field, limit=5, search_params=params, **options)
        return [plain(hits) for hits in found]

    def pages(iterator):
        found = [iterator.next(), iterator.next()]
        iterator.close()
        return found

    params = {"metric_type": "L2", "params": {"nprobe": LISTS}}
    nearest = client.search_iterator("c", VECTORS[7:8], batch_size=10, anns_field="vector", search_params=params)
    return {
        "search": search(output_fields=["text", "n", "tag"]),
        "filter": search(filter="n > 6 and text like '%1%' and tag != 1", output_fields=["vector"]),
        "groups": search(group_by_field="n"),
        "flat": search("flat", VECTORS[:2, :2], filter="n is null"),
        "search iterator": [plain(page) for page in pages(nearest)],
        "count": list(client.query("c", filter="n >= 5", output_fields=["count(*)"])),
        "order": list(client.query("c", "tag != 1", ["text"], order_by_fields=["n:desc", "text"], limit=20)),
        "aggregates": list(client.query("c", "", ["n", "count(n)", "sum(id)", "max(text)"], group_by_fields=["n"])),
        "order by a key": list(client.query("c", "", ["id"], order_by_fields=["tag:desc"], limit=20)),
        "groups of a key": list(client.query("c", "", ["tag", "count(*)", "sum(tag)"], group_by_fields=["tag"])),
        "get": list(client.get("c", [1, 3, 50, ROWS - 1], output_fields=["*"])),
        "query iterator": pages(client.query_iterator("c", batch_size=300, filter="tag == 2", output_fields=["text"])),
    }


def test_answers_are_the_same_cold_and_with_a_damaged_cache_and_never_short(bucket, start_server):
    env, proxy = bucket
    server = start_server(env=env)
    client = MilvusClient(server.uri)
    _fill(client)
    hot = _answers(client)
    assert all(hot.values())
    assert [row["id"] for row in hot["get"]] == [3, ROWS - 1]

    server.kill9()
    server.env["HOLDFAST_STORE__CACHE_BYTES_MAX"] = str(CACHE)
    server.start()
    client = MilvusClient(server.uri)
    client.load_collection("c")
    assert _answers(client) == hot
    assert server.metric("holdfast_storage_block_evictions_total") > 0
    assert server.metric("holdfast_storage_cache_bytes") <= CACHE

    blocks = server.data_dir / "cache" / "blocks"
    with blocks.open("r+b") as file:
        file.write(b"\xff" * blocks.stat().st_size)
    assert _answers(client) == hot
    assert server.metric("holdfast_storage_damaged_blocks_total", **{"from": "cache"}) > 0

    cached = client.get("c", [3], output_fields=["text"])
    proxy.unavailable_for = ("GET", "HEAD")
    assert client.get("c", [3], output_fields=["text"]) == cached
    # All vectors can't be in the cache, or in the memory for blocks that overflow it.
    with pytest.raises(MilvusException, match="object store"):
        client.query("c", filter="id >= 0", output_fields=["vector"], limit=ROWS)
    proxy.unavailable_for = ()
    assert len(client.query("c", filter="id >= 0", output_fields=["vector"], limit=ROWS)) == ROWS - ROWS // 50 - 2
