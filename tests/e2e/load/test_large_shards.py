"""A read of a large shard visits only the segments that concern it."""

import re
import shutil

import numpy as np
import pytest
from large_shard import CENTRES, ENV, FLUSHED, FLUSHES, MERGES, RANDOM, ROWS, VECTORS, create, exact, flush, stub
from pymilvus import MilvusClient
from pymilvus.grpc_gen import milvus_pb2
from s3 import S3
from server import wait_until

pytestmark = pytest.mark.process


def visited(server, search):
    """The result of a search, and the number of segments that it visited."""
    metric = "holdfast_query_node_searched_segments_total"
    before = server.metric(metric)
    return search(), server.metric(metric) - before


def test_a_search_visits_the_near_segments_and_an_exact_one_all(start_server):
    server = start_server(env=ENV)
    client = MilvusClient(server.uri)
    create(client)
    client.insert("c", [{"id": -1, "v": None}])
    for ids in RANDOM.permutation(ROWS).reshape(FLUSHES, FLUSHED).tolist():
        client.insert("c", [{"id": i, "v": VECTORS[i]} for i in ids])
        flush(client)
    client.delete("c", ids=list(range(0, ROWS, 101)))
    live = np.flatnonzero(np.arange(ROWS) % 101)
    queries = CENTRES[:20]

    def search(filter="", limit=10, **params):
        found, visits = visited(
            server, lambda: client.search("c", queries, filter, limit, search_params={"params": params})
        )
        return [list(hits.ids) for hits in found], visits / len(queries)

    def recall(found, ids):
        return (
            np.mean([len(set(hits) & set(exact(query, ids))) for query, hits in zip(queries, found, strict=True)]) / 10
        )

    assert search()[1] == FLUSHES
    client.alter_collection_properties("c", {MERGES: "true"})
    wait_until("the leaves are merged", lambda: server.log.read_text().count("to_children=false") >= 16, 120)
    wait_until("few segments are visited", lambda: search()[1] < FLUSHES / 2)
    assert recall(search()[0], live) >= 0.97
    assert recall(search("id % 97 == 0")[0], live[live % 97 == 0]) >= 0.97
    assert recall(search("id % 100 >= 95")[0], live[live % 100 >= 95]) >= 0.97
    assert all(len(hits) == 3 for hits in search(limit=3)[0])
    for params in [{"recall": 1}, {"radius": 1e6}]:
        found, visits = search(**params)
        assert found == [exact(query, live) for query in queries]
        assert visits >= 0.8 * FLUSHES
    options = {"batch_size": 10, "search_params": {"params": {"recall": 0.5}}}
    assert visited(server, lambda: client.search_iterator("c", queries[:1], **options).next())[1] >= 0.8 * FLUSHES
    assert client.query("c", output_fields=["count(*)"])[0]["count(*)"] == len(live) + 1
    assert [row["id"] for row in client.get("c", [-1, 0, 1, ROWS - 1, ROWS])] == [-1, 1, ROWS - 1]

    # Segments that are rewritten one by one keep their places, also after a restart.
    client.delete("c", filter="id % 10 == 3")
    live = live[live % 10 != 3]
    flush(client)
    job = client.compact("c", target_size=4096)
    wait_until("the compaction has ended", lambda: client.get_compaction_state(job) == "Completed", 120)
    server.kill9()
    server.start()
    client = MilvusClient(server.uri)
    client.load_collection("c")
    found, visits = search()
    assert recall(found, live) >= 0.97
    assert visits < search(recall=1)[1] / 2

    client.alter_collection_properties("c", {MERGES: "false", "collection.divide_by_vector": "false"})
    # The searches that measure the recall in the background are counted too.
    wait_until("all segments are visited", lambda: search()[1] == search(recall=1)[1])


@pytest.fixture
def bucket(tmp_path):
    s3 = S3(tmp_path).start()
    yield s3
    s3.stop()


def test_a_namespace_ends_up_in_one_segment_and_is_fetched_alone(bucket, start_server):
    server = start_server(env=ENV | bucket.env() | {"HOLDFAST_QUERY_NODE__WARMUP": "disable"})
    client = MilvusClient(server.uri)
    create(client, enable_namespace=True)
    rows = {f"tenant-{number}": np.arange(50) + 50 * number for number in range(40)} | {"large": np.arange(1_000)}
    for step in range(5):
        for name, ids in rows.items():
            client.insert("c", [{"id": i, "v": VECTORS[i]} for i in ids[step::5].tolist()], namespace=name)
        flush(client)

    def search(name, **params):
        return client.search("c", CENTRES[:1], namespace=name, search_params={"params": params})[0]

    assert visited(server, lambda: search("tenant-0"))[1] == 5
    client.alter_collection_properties("c", {MERGES: "true"})
    for name in list(rows)[:-1]:
        wait_until(f"{name} is in one segment", lambda name=name: visited(server, lambda: search(name))[1] == 1)
    wait_until("the large namespace is indexed", lambda: "index built" in server.log.read_text())
    client.alter_collection_properties("c", {MERGES: "false"})
    server.kill9()
    shutil.rmtree(server.data_dir / "cache")
    server.start()
    client = MilvusClient(server.uri)
    client.load_collection("c")

    def fetched():
        return sum(server.metric("holdfast_storage_fetched_bytes_total", **{"as": it}) for it in ["file", "blocks"])

    assert list(search("tenant-7").ids) == exact(CENTRES[0], rows["tenant-7"])
    assert 0 < fetched() < 200_000
    for name in ["tenant-8", "large"]:
        started = stub(client).Prewarm(milvus_pb2.PrewarmRequest(collection_name="c", namespace=name))
        task = milvus_pb2.DescribePrewarmTaskRequest(taskID=started.taskID)
        wait_until("the rows are fetched", lambda task=task: stub(client).DescribePrewarmTask(task).progress == 100)
        before = fetched()
        assert list(search(name, recall=1).ids) == exact(CENTRES[0], rows[name])
        assert fetched() == before


def test_live_recall_leaves_out_the_exact_answers_of_small_namespaces(start_server):
    server = start_server(env=ENV | {"HOLDFAST_COORDINATOR__SEGMENT_BYTES": "4MiB"})
    client = MilvusClient(server.uri)
    create(client, enable_namespace=True)
    for name, count in [("large", 5_000), ("small", 20)]:
        client.insert("c", [{"id": i, "v": VECTORS[i]} for i in range(count)], namespace=name)
        flush(client)

    def search(name, queries, **params):
        same = np.tile(CENTRES[:50].mean(0), (queries, 1))
        return client.search("c", same, namespace=name, search_params={"params": {"nprobe": 1} | params})

    def true_recall():
        return search("large", 1, enable_recall_calculation=True).recalls[0]

    def measured():
        search("large", 32)
        return re.search(r"^holdfast_collection_recall{.*} (\S+)$", server.get("/metrics")[1], re.MULTILINE)

    search("small", 300)
    wait_until("the large namespace uses its index", lambda: true_recall() < 1)
    wait_until("the recall is measured", measured)
    assert float(measured()[1]) == pytest.approx(true_recall(), abs=1e-6)
