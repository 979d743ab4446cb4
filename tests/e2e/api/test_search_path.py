"""The short ways of a search give the answers of the long ones."""

import bulk
import grpc
import numpy as np
import pytest
from indexes import wait_for_indexes
from pymilvus import DataType


def create(client, name, dim, metric, *, nullable=False):
    schema, index = client.create_schema(enable_dynamic_field=True), client.prepare_index_params()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=dim, nullable=nullable)
    schema.add_field("tag", DataType.INT64, nullable=True)
    index.add_index("v", index_type="FLAT", metric_type=metric)
    index.add_index("tag", index_type="AUTOINDEX")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")


@pytest.mark.parametrize("metric", ["L2", "COSINE"])
def test_a_batch_has_the_hits_and_scores_of_single_queries(client, name, metric):
    create(client, name, 20, metric, nullable=True)
    vectors = np.random.default_rng(1).standard_normal((640, 20), np.float32).tolist()
    rows = [{"id": key, "v": vectors[key] if key % 7 else None, "tag": key % 3} for key in range(600)]
    client.insert(name, rows[:300])
    client.flush(name)
    client.insert(name, rows[300:])
    client.delete(name, ids=list(range(0, 600, 5)))

    def search(queries):
        found = client.search(name, queries, filter="tag > 0", limit=5)
        return [[(hit["id"], hit["distance"]) for hit in hits] for hits in found]

    assert search(vectors[600:]) == [search([query])[0] for query in vectors[600:]]


def test_filters_that_change_between_searches_each_get_their_own_rows(client, name):
    create(client, name, 2, "L2")
    tags = [key % 100 if key % 11 else None for key in range(1_100)]
    client.insert(name, [{"id": key, "v": [key, 0], "tag": tag} for key, tag in enumerate(tags)])
    client.flush(name)
    wait_for_indexes(client, name)
    for n in (3, 40, 3):
        for text, passing in (
            ("tag == {n}", [n]),
            ("tag < 45 and tag > {n}", range(n + 1, 45)),
            ("tag >= {n} and tag >= 20", range(max(n, 20), 100)),
            ("tag in [1, 40] and tag != {n}", {1, 40} - {n}),
        ):
            expected = [key for key, tag in enumerate(tags) if tag in passing][:10]
            for asked in ({"filter": text, "filter_params": {"n": n}}, {"filter": text.format(n=n)}):
                assert [hit["id"] for hit in client.search(name, [[0, 0]], **asked)[0]] == expected, asked


def test_answers_of_all_sizes_arrive_whole(client, name):
    create(client, name, 2, "L2")
    texts = [f"{key}." * length for key, length in enumerate((0, 100, 1_500, 1_000, 30_000, 30_000, 30_000))]
    client.insert(name, [{"id": key, "v": [key, 0], "text": text} for key, text in enumerate(texts)])
    for limit in range(1, len(texts) + 1):
        (hits,) = client.search(name, [[0, 0]], limit=limit, output_fields=["text"])
        assert [hit["entity"]["text"] for hit in hits] == texts[:limit]


@pytest.mark.process
def test_an_unknown_call_and_an_unknown_compression_are_refused_for_good(start_server):
    service = "/milvus.proto.milvus.MilvusService"
    request = bulk.insert_request("c", range(100), np.zeros((100, 8))).SerializeToString()
    with grpc.insecure_channel(start_server().grpc_address) as channel:
        for call, compression in (("Nothing", None), ("x/Insert", None), ("Insert", grpc.Compression.Deflate)):
            with pytest.raises(grpc.RpcError) as refused:
                channel.unary_unary(f"{service}/{call}")(request, compression=compression)
            assert refused.value.code() == grpc.StatusCode.UNIMPLEMENTED, call
