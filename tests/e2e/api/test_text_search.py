"""Search by text: BM25 functions, their output, and scores compared with the formula."""

import random

import pytest
from bm25 import assert_scores, bm25
from expect import PARAMETER, refused
from indexes import wait_for_indexes
from pymilvus import (
    AnnSearchRequest,
    CollectionSchema,
    DataType,
    FieldSchema,
    Function,
    FunctionType,
    MilvusClient,
    RRFRanker,
)
from server import wait_until
from text_collection import check, make, random_text, row


@pytest.mark.parametrize("shards", [1, 3])
def test_scores_follow_the_formula_through_writes_flushes_and_merges(client, name, shards):
    make(client, name, shards)
    rng = random.Random(shards)
    texts = {}
    for step in range(14):
        keys = rng.sample(range(300), 60)
        kind = rng.choice(["write", "write", "partial", "delete"]) if texts else "write"
        if kind == "delete":
            client.delete(name, ids=keys[:30])
            for key in keys[:30]:
                texts.pop(key, None)
        elif kind == "partial":
            changed = {key: random_text(rng) for key in keys if key in texts}
            if changed:
                rows = [{"id": key, "text": text} for key, text in changed.items()]
                client.upsert(name, rows, partial_update=True)
                texts |= changed
        else:
            written = {key: random_text(rng) for key in keys}
            client.upsert(name, [row(key, text) for key, text in written.items()])
            texts |= written
        if step % 4 == 2:
            client.flush(name)
        if step == 10:
            wait_for_indexes(client, name)
        check(client, name, texts)
    client.flush(name)
    job = client.compact(name)
    wait_until("the merge", lambda: client.get_compaction_state(job) == "Completed")
    check(client, name, texts)


def test_the_server_fills_the_output_and_keeps_it_to_itself(client, name):
    make(client, name)
    described = client.describe_collection(name)
    (function,) = described["functions"]
    assert function["name"] == "text_bm25"
    assert function["type"] == FunctionType.BM25
    assert function["input_field_names"] == ["text"]
    assert function["output_field_names"] == ["text_terms"]
    outputs = [field["name"] for field in described["fields"] if field.get("is_function_output")]
    assert outputs == ["text_terms"]
    client.insert(name, [row(1, "one apple"), row(2, "two figs")])
    assert list(client.query(name, ids=[1], output_fields=["*"])) == [row(1, "one apple")]
    hits = client.search(name, ["apple"], anns_field="text_terms", output_fields=["*"])[0]
    assert [hit["entity"] for hit in hits] == [row(1, "one apple")]
    with refused(PARAMETER, "not allowed to retrieve raw data of field text_terms"):
        client.query(name, ids=[1], output_fields=["text_terms"])
    with refused(PARAMETER, "please provide text"):
        client.search(name, [{1: 0.5}], anns_field="text_terms")
    with refused(PARAMETER, "only the output of a function is searched by text"):
        client.search(name, ["apple"], anns_field="v")
    with refused(PARAMETER, r"expected=BM25.*actual=IP"):
        client.search(name, ["apple"], anns_field="text_terms", search_params={"metric_type": "IP"})


def test_text_goes_with_filters_ranges_groups_iterators_and_vectors(client, name):
    make(client, name, shards=2)
    rng = random.Random(5)
    texts = {key: random_text(rng) for key in range(400)}
    client.insert(name, [row(key, text) for key, text in texts.items() if key < 250])
    client.flush(name)
    client.insert(name, [row(key, text) for key, text in texts.items() if key >= 250])
    query, field = "fig grape olive", "text_terms"
    want = bm25(texts, query)

    hits = client.search(name, [query], anns_field=field, filter="n == 3", limit=20)[0]
    assert_scores(hits, {key: score for key, score in want.items() if key % 4 == 3}, 20)

    low, high = sorted(want.values())[len(want) // 4], sorted(want.values())[len(want) // 2]
    params = {"metric_type": "BM25", "params": {"radius": low + 1e-3, "range_filter": high + 1e-3}}
    hits = client.search(name, [query], anns_field=field, limit=500, search_params=params)[0]
    assert_scores(hits, {key: score for key, score in want.items() if low + 1e-3 < score <= high + 1e-3}, 500)

    hits = client.search(name, [query], anns_field=field, group_by_field="n", limit=4, output_fields=["n"])[0]
    best = [max(score for key, score in want.items() if key % 4 == n) for n in range(4)]
    assert [hit["distance"] for hit in hits] == pytest.approx(sorted(best, reverse=True), abs=1e-4)

    iterator = client.search_iterator(name, [query], batch_size=30, anns_field=field, limit=1_000)
    seen = []
    while page := iterator.next():
        seen += [(hit["id"], hit["distance"]) for hit in page]
    iterator.close()
    assert {key for key, _ in seen} == want.keys()
    assert len(seen) == len(want)
    assert all(abs(score - want[key]) < 1e-4 for key, score in seen)

    requests = [
        AnnSearchRequest([query], field, {"metric_type": "BM25"}, limit=40),
        AnnSearchRequest([[7.0, 0.0]], "v", {"metric_type": "L2"}, limit=40),
    ]
    hits = client.hybrid_search(name, requests, RRFRanker(60), limit=10)[0]
    by_text = [hit["id"] for hit in client.search(name, [query], anns_field=field, limit=40)[0]]
    by_vector = [hit["id"] for hit in client.search(name, [[7.0, 0.0]], anns_field="v", limit=40)[0]]
    fused = {}
    for ranking in (by_text, by_vector):
        for rank, key in enumerate(ranking, 1):
            fused[key] = fused.get(key, 0) + 1 / (60 + rank)
    assert [hit["distance"] for hit in hits] == pytest.approx(sorted(fused.values(), reverse=True)[:10], rel=1e-5)


def test_two_fields_have_their_own_terms_and_constants(client, name):
    index = {"index_type": "SPARSE_INVERTED_INDEX", "metric_type": "BM25", "params": {"bm25_k1": 2.0, "bm25_b": 0.1}}
    make(client, name, fields=("text", "title"), index=index)
    rows = [
        row(1, "apple apple fig", title="fig"),
        row(2, "apple", title="apple of my eye"),
        row(3, "nothing here", title="apple apple"),
    ]
    client.insert(name, rows)
    for field in ("text", "title"):
        want = bm25({r["id"]: r[field] for r in rows}, "apple", k1=2.0, b=0.1)
        assert_scores(client.search(name, ["apple"], anns_field=f"{field}_terms")[0], want, 10)


def test_any_text_is_stored_and_found_by_its_words(client, name):
    make(client, name)
    long = " ".join(f"w{i}" for i in range(9_000))
    texts = {
        1: "",
        2: " ?! ... ",
        3: long[:65_535],
        4: "Straße und Größe",
        5: "Привет, мир",
        6: "שלום עולם",
        7: "a\x00b \U0001f600 c",
    }
    client.insert(name, [row(key, text) for key, text in texts.items()])

    def found(query):
        return [hit["id"] for hit in client.search(name, [query], anns_field="text_terms")[0]]

    for _ in ("growing", "flushed"):
        assert found("w8123") == [3]
        assert found("straße") == [4]
        assert found("МИР") == [5]
        assert found("עולם") == [6]
        assert found("") == []
        assert found("?!") == []
        assert len(client.query(name, filter="id > 0")) == len(texts)
        client.flush(name)


def test_each_row_may_name_its_analyzer(client, name):
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("language", DataType.VARCHAR, max_length=20)
    analyzers = {
        "by_field": "language",
        "analyzers": {"english": {"type": "english"}, "default": {"type": "standard"}},
        "alias": {"en": "english"},
    }
    schema.add_field("text", DataType.VARCHAR, max_length=500, enable_analyzer=True, multi_analyzer_params=analyzers)
    schema.add_field("terms", DataType.SPARSE_FLOAT_VECTOR)
    schema.add_function(Function("f", FunctionType.BM25, ["text"], ["terms"]))
    index = client.prepare_index_params()
    index.add_index("terms", index_type="AUTOINDEX", metric_type="BM25")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    client.insert(
        name, [{"id": i, "language": language, "text": "running dogs"} for i, language in enumerate(("en", "xx"))]
    )

    def found(query, **params):
        hits = client.search(name, [query], anns_field="terms", search_params={"params": params})[0]
        return sorted(hit["id"] for hit in hits)

    assert found("dogs", analyzer_name="english") == [0]
    assert found("dogs", analyzer_name="default") == found("dogs") == [1]


def test_a_function_leaves_with_its_field(client, name):
    make(client, name)
    client.insert(name, [row(1, "apple")])
    with refused(PARAMETER, "function text_bm25"):
        client.drop_collection_field(name, "text")
    with refused(PARAMETER, "function text_bm25"):
        client.drop_collection_field(name, "text_terms")
    client.drop_function_field(name, "text_bm25")
    described = client.describe_collection(name)
    assert not described.get("functions")
    assert [field["name"] for field in described["fields"]] == ["id", "n", "v", "text"]
    assert list(client.query(name, ids=[1], output_fields=["*"])) == [row(1, "apple")]
    client.upsert(name, [row(1, "fig")])


@pytest.mark.filterwarnings("ignore:.*is unsupported by Milvus:FutureWarning")
def test_functions_alone_are_refused_with_the_call_to_use(client, name):
    make(client, name)
    function = Function("text_bm25", FunctionType.BM25, ["text"], ["text_terms"])
    with refused(PARAMETER, "add_function_field"):
        client.add_collection_function(name, function)
    with refused(PARAMETER, "drop_function_field"):
        client.alter_collection_function(name, "text_bm25", function)
    with refused(PARAMETER, "drop_function_field"):
        client.drop_collection_function(name, "text_bm25")
    client.drop_collection_function(name, "missing")


def test_a_function_is_added_to_a_collection_with_rows(client, name):
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field("text", DataType.VARCHAR, max_length=500, enable_analyzer=True)
    index = client.prepare_index_params()
    index.add_index("v", index_type="FLAT", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    rng = random.Random(3)
    texts = {key: random_text(rng) for key in range(300)}

    def insert(keys):
        client.insert(name, [{"id": key, "v": [0.0, 1.0], "text": texts[key]} for key in keys])

    insert(range(100))
    client.flush(name)
    insert(range(100, 200))
    index = client.prepare_index_params()
    index.add_index("text_terms", index_type="SPARSE_INVERTED_INDEX", metric_type="BM25")
    client.add_function_field(
        name,
        client.create_field_schema("text_terms", DataType.SPARSE_FLOAT_VECTOR),
        Function("f", FunctionType.BM25, ["text"], ["text_terms"]),
        index,
    )
    insert(range(200, 300))

    def found():
        return len(client.search(name, ["apple"], anns_field="text_terms", limit=500)[0])

    # Several times, so that each proxy of a cluster is asked.
    wait_until(
        "the terms of the rows that existed", lambda: all(found() == len(bm25(texts, "apple")) for _ in range(4))
    )
    check(client, name, texts)


@pytest.mark.process
def test_scores_are_the_same_after_kill_9(start_server):
    server = start_server()
    client = MilvusClient(server.uri)
    make(client, "c", shards=2)
    rng = random.Random(9)
    texts = {key: random_text(rng) for key in range(200)}
    client.insert("c", [row(key, text) for key, text in texts.items() if key < 120])
    client.flush("c")
    client.insert("c", [row(key, text) for key, text in texts.items() if key >= 120])
    client.delete("c", ids=list(range(100, 140)))
    texts = {key: text for key, text in texts.items() if not 100 <= key < 140}
    check(client, "c", texts)
    client.close()
    server.kill9()
    server.start()
    client = MilvusClient(server.uri)
    wait_until("the load", lambda: "Loaded" in str(client.get_load_state("c")["state"]))
    check(client, "c", texts)
    client.close()


def test_the_collection_of_mem0_works(client, name):
    """The schema, the rows and the searches of mem0's class `MilvusDB`."""
    fields = [
        FieldSchema(name="id", dtype=DataType.VARCHAR, is_primary=True, max_length=512),
        FieldSchema(name="vectors", dtype=DataType.FLOAT_VECTOR, dim=4),
        FieldSchema(name="metadata", dtype=DataType.JSON),
        FieldSchema(name="text", dtype=DataType.VARCHAR, max_length=65535, enable_analyzer=True),
        FieldSchema(name="sparse", dtype=DataType.SPARSE_FLOAT_VECTOR),
    ]
    schema = CollectionSchema(fields, enable_dynamic_field=True)
    schema.add_function(
        Function(
            name="bm25", input_field_names=["text"], output_field_names=["sparse"], function_type=FunctionType.BM25
        )
    )
    index = client.prepare_index_params()
    index.add_index(field_name="vectors", metric_type="L2", index_type="AUTOINDEX", index_name="vector_index")
    index.add_index(
        field_name="sparse", index_type="SPARSE_INVERTED_INDEX", metric_type="BM25", index_name="sparse_index"
    )
    client.create_collection(collection_name=name, schema=schema, index_params=index, consistency_level="Strong")
    memories = {"a": "likes green tea", "b": "plays chess on sundays"}
    rows = [
        {"id": key, "vectors": [float(i), 0, 0, 1], "metadata": {"data": text, "user_id": "u"}, "text": text}
        for i, (key, text) in enumerate(memories.items())
    ]
    client.insert(collection_name=name, data=rows)
    hits = client.search(
        collection_name=name,
        data=["who plays chess"],
        anns_field="sparse",
        limit=5,
        filter='(metadata["user_id"] == "u")',
        output_fields=["*"],
    )
    assert [(hit["id"], hit["entity"]["metadata"]["data"]) for hit in hits[0]] == [("b", memories["b"])]
    client.upsert(collection_name=name, data=rows[0] | {"text": "likes chess"})
    hits = client.search(collection_name=name, data=["chess"], anns_field="sparse", limit=5)
    assert sorted(hit["id"] for hit in hits[0]) == ["a", "b"]


def test_the_collection_of_langchain_works(client, name):
    """The schema of `langchain_milvus.Milvus` with `BM25BuiltInFunction()` and generated keys."""
    schema = client.create_schema(auto_id=True, enable_dynamic_field=True)
    schema.add_field("text", DataType.VARCHAR, max_length=65535, enable_match=False, enable_analyzer=True)
    schema.add_field("pk", DataType.INT64, is_primary=True, auto_id=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=4)
    schema.add_field("sparse", DataType.SPARSE_FLOAT_VECTOR, is_function_output=True)
    schema.add_function(
        Function(
            name="bm25_function_1234",
            function_type=FunctionType.BM25,
            input_field_names="text",
            output_field_names="sparse",
        )
    )
    index = client.prepare_index_params()
    index.add_index("vector", index_type="AUTOINDEX", metric_type="L2", params={})
    index.add_index("sparse", index_type="AUTOINDEX", metric_type="BM25", params={})
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    texts = ["foo", "bar", "foo baz"]
    client.insert(name, [{"text": text, "vector": [0.5] * 4, "source": i} for i, text in enumerate(texts)])
    requests = [
        AnnSearchRequest([[0.5] * 4], "vector", {"metric_type": "L2", "params": {}}, limit=4),
        AnnSearchRequest(["baz"], "sparse", {"metric_type": "BM25", "params": {}}, limit=4),
    ]
    hits = client.hybrid_search(name, requests, RRFRanker(), limit=3, output_fields=["*"])[0]
    assert hits[0]["entity"]["text"] == "foo baz"
    assert len(hits) == 3
    assert "sparse" not in hits[0]["entity"]
