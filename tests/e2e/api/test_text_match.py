"""`text_match` and `phrase_match` on rows in memory, flushed and indexed; `RunAnalyzer`; highlighted texts."""

from __future__ import annotations

import re
from contextlib import closing

import pytest
from expect import PARAMETER, refused
from pymilvus import DataType, FieldSchema, Function, FunctionType, LexicalHighlighter, MilvusClient
from pymilvus.grpc_gen import milvus_pb2
from server import wait_until

TEXTS = [
    "The quick brown fox jumps over the lazy dog",
    "A quick fox, a brown dog",
    "Brown bread and butter",
    "Vector databases search by meaning",
    "Full text search finds words; vector search finds meaning",
    "",
    None,
    "FOX",
]
ROWS = 800


def text_of(i: int) -> str | None:
    """Row i. The texts repeat, with a word of its own now and then."""
    text = TEXTS[i % len(TEXTS)]
    return text and (f"{text} number{i}" if i % 3 == 0 else text)


def words(text: str | None) -> list[str] | None:
    """What the standard analyzer makes of these texts."""
    return None if text is None else re.findall(r"\w+", text.lower())


def has_any(*wanted: str, least: int = 1):
    return lambda found: sum(word in found for word in wanted) >= least


def has_phrase(*wanted: str):
    return lambda found: any(tuple(found[i : i + len(wanted)]) == wanted for i in range(len(found)))


#: expression, Python condition on the words of a text that is not null
CASES = [
    ("text_match(body, 'fox')", has_any("fox")),
    ("TEXT_MATCH(body, 'FOX bread')", has_any("fox", "bread")),
    ("text_match(body, 'quick brown dog', minimum_should_match=2)", has_any("quick", "brown", "dog", least=2)),
    ("text_match(body, 'quick brown dog', minimum_should_match=3)", has_any("quick", "brown", "dog", least=3)),
    ("text_match(body, 'number3')", has_any("number3")),
    ("text_match(body, 'nothing like it')", has_any("nothing", "like", "it")),
    ("text_match(body, '')", lambda found: False),
    ("phrase_match(body, 'quick brown')", has_phrase("quick", "brown")),
    ("phrase_match(body, 'brown quick')", has_phrase("brown", "quick")),
    ("phrase_match(body, 'quick fox', 1)", lambda f: has_phrase("quick", "fox")(f) or has_phrase("quick", "brown", "fox")(f)),
    ("text_match_fuzzy(body, 'FXO bred', max_edit_distance=1)", has_any("fox", "bread")),
    ("not text_match_fuzzy(body, 'vetcors', max_edit_distance=2)", lambda found: "vector" not in found),
    ("not text_match(body, 'fox')", lambda found: "fox" not in found),
    ("text_match(body, 'fox') and not phrase_match(body, 'brown fox')", lambda f: "fox" in f and not has_phrase("brown", "fox")(f)),
]  # fmt: skip


@pytest.fixture(scope="module")
def filled(shared_client, module_collection):
    client, name = shared_client, module_collection
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field("n", DataType.INT64)
    schema.add_field("body", DataType.VARCHAR, max_length=1000, nullable=True, enable_analyzer=True, enable_match=True)
    schema.add_field("plain", DataType.VARCHAR, max_length=10)
    index = client.prepare_index_params()
    index.add_index("v", index_type="FLAT", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    rows = [{"id": i, "v": [float(i), 0.0], "n": i % 5, "body": text_of(i), "plain": "x"} for i in range(ROWS)]
    client.insert(name, rows)
    return name


@pytest.fixture(scope="module", params=["growing", "flushed"])
def stage(request, shared_client, filled):
    """The same rows in memory, and in files."""
    if request.param == "flushed":
        shared_client.flush(filled)
    return filled


@pytest.mark.parametrize(("expression", "passes"), CASES, ids=[expression for expression, _ in CASES])
def test_texts_are_matched_as_in_python(shared_client, stage, expression, passes):
    want = {i for i in range(ROWS) if (found := words(text_of(i))) is not None and passes(found)}
    # Right after a flush the rows are read without an index, and later with one.
    for _ in range(3):
        rows = shared_client.query(stage, filter=expression, output_fields=["id"], limit=ROWS)
        assert {row["id"] for row in rows} == want
        mixed = shared_client.query(stage, filter=f"({expression}) or n == 1", output_fields=["id"], limit=ROWS)
        assert {row["id"] for row in mixed} == want | {i for i in range(ROWS) if i % 5 == 1}
        hits = shared_client.search(stage, [[0.0, 0.0]], anns_field="v", filter=expression, limit=ROWS)[0]
        assert {hit["id"] for hit in hits} == want


def test_a_text_index_is_built_and_not_shown(shared_client, stage):
    assert shared_client.list_indexes(stage) == ["v"]


def test_fields_without_match_are_refused(client, filled):
    with refused(PARAMETER, "plain.*does not enable match"):
        client.query(filled, filter="text_match(plain, 'x')")
    with refused(PARAMETER, "minimum_should_match is a whole number from 1 to 1000"):
        client.query(filled, filter="text_match(body, 'x', minimum_should_match=0)")


def test_deletes_by_text_remove_what_a_query_finds(client, simple_texts):
    client.delete(simple_texts, filter="phrase_match(body, 'brown fox')")
    left = client.query(simple_texts, filter="id >= 0", output_fields=["id"])
    assert [row["id"] for row in left] == [1, 2, 3, 4, 5, 6, 7]


@pytest.fixture
def simple_texts(client, name):
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field(
        "body", DataType.VARCHAR, max_length=1000, nullable=True, enable_analyzer=True, enable_match=True,
        analyzer_params={"type": "english"},
    )  # fmt: skip
    index = client.prepare_index_params()
    index.add_index("v", index_type="FLAT", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    client.insert(name, [{"id": i, "v": [float(i), 0.0], "body": text} for i, text in enumerate(TEXTS)])
    return name


def test_the_analyzer_of_the_field_decides_which_words_are_equal(client, simple_texts):
    found = client.query(simple_texts, filter="text_match(body, 'database jump')", output_fields=["id"])
    assert [row["id"] for row in found] == [0, 3]


def test_run_analyzer_takes_megabytes_of_texts(client):
    results = client.run_analyzer([f"word{i}" + " " * 1000 for i in range(3000)])
    assert [result.tokens for result in results] == [[f"word{i}"] for i in range(3000)]
    with refused(PARAMETER, "divide it"):
        client.run_analyzer(" " * (2**20 + 1))


def test_run_analyzer_by_parameters_and_by_field(client, simple_texts):
    text = "The Running dogs"
    assert list(client.run_analyzer(text).tokens) == ["the", "running", "dogs"]
    english = {"type": "english"}
    assert list(client.run_analyzer(text, english).tokens) == ["run", "dog"]
    by_field = client.run_analyzer([text, ""], collection_name=simple_texts, field_name="body")
    assert [list(result.tokens) for result in by_field] == [["run", "dog"], []]
    detailed = client.run_analyzer(text, english, with_detail=True, with_hash=True).tokens
    assert [text[t["start_offset"] : t["end_offset"]] for t in detailed] == ["Running", "dogs"]
    assert all(t["hash"] > 0 for t in detailed)
    with refused(PARAMETER, "telepathy"):
        client.run_analyzer(text, {"tokenizer": "telepathy"})
    with refused(PARAMETER, "does not exist"):
        client.run_analyzer(text, collection_name=simple_texts, field_name="absent")


def test_compute_phrase_match_slop(server, connect):
    client = connect()
    request = milvus_pb2.ComputePhraseMatchSlopRequest(
        analyzer_params="{}",
        query_text="data privacy",
        data_texts=["ensure data privacy", "data user privacy", "privacy of data", "privacy only"],
    )
    answer = client._get_connection()._stub.ComputePhraseMatchSlop(request)
    assert answer.status.code == 0, answer.status
    assert list(answer.is_match) == [True, True, True, False]
    assert list(answer.slops) == [0, 1, 3, -1]


def test_highlighted_texts_come_with_the_hits(client, simple_texts):
    highlighter = LexicalHighlighter(pre_tags=["<b>"], post_tags=["</b>"], fragment_size=12)
    highlighter.with_query("body", "databases searching", "TextMatch")
    hits = client.search(simple_texts, [[3.0, 0.0]], anns_field="v", limit=3, highlighter=highlighter)[0]
    fragments = {hit["id"]: hit["highlight"]["body"]["fragments"] for hit in hits}
    assert fragments == {
        3: ["<b>databases</b> <b>search</b>"],
        2: [],
        4: ["<b>search</b> finds", "<b>search</b> finds"],
    }


def test_a_bad_highlighter_is_refused_in_the_words_of_milvus(client, simple_texts):
    for options, pattern in [
        ({"fragment_size": -1}, "invalid fragment_size: -1"),
        ({"fragment_offset": -1}, "invalid fragment_offset: -1"),
        ({"highlight_search_text": True}, 'only support with metric type "BM25"'),
        ({"highlight_query": [{"type": "TextMatch", "field": "x", "text": "a"}]}, "field not found in schema: x"),
    ]:
        with refused(PARAMETER, pattern):
            client.search(simple_texts, [[3.0, 0.0]], anns_field="v", highlighter=LexicalHighlighter(**options))


def test_the_words_of_a_search_by_text_are_highlighted(client, name):
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("body", DataType.VARCHAR, max_length=1000, enable_analyzer=True)
    schema.add_field("terms", DataType.SPARSE_FLOAT_VECTOR)
    schema.add_function(Function("words", FunctionType.BM25, ["body"], ["terms"]))
    index = client.prepare_index_params()
    index.add_index("terms", index_type="SPARSE_INVERTED_INDEX", metric_type="BM25")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    client.insert(name, [{"id": i, "body": text} for i, text in enumerate(TEXTS) if text])
    highlighter = LexicalHighlighter(highlight_search_text=True, fragment_size=15)
    found = client.search(name, ["lazy", "bread butter"], anns_field="terms", limit=3, highlighter=highlighter)
    fragments = [[hit["highlight"]["body"]["fragments"] for hit in hits] for hits in found]
    assert fragments == [[["<em>lazy</em> dog"]], [["<em>bread</em> and <em>butter</em>"]]]


def test_an_analyzer_can_be_altered_until_its_terms_are_stored(client, simple):
    client.add_collection_field(simple, "body", DataType.VARCHAR, max_length=99, nullable=True)
    client.insert(simple, {"id": 1, "vector": [1, 1, 1, 1], "n": 1, "body": "Dogs"})
    english = {"analyzer_params": '{"type": "english"}'}
    for change, terms in [
        ({"enable_analyzer": True}, ["dogs"]),
        (english, ["dog"]),
        ({"enable_analyzer": "true"}, ["dog"]),
    ]:
        client.alter_collection_field(simple, "body", change)
        assert client.run_analyzer("Dogs", collection_name=simple, field_name="body").tokens == terms
    assert "analyzer_version" not in str(client.describe_collection(simple))
    for field, change, pattern in [
        ("n", english, "non-string field n"),
        ("body", {"enable_analyzer": "maybe"}, "should be a boolean"),
        ("body", {"analyzer_params": '{"tokenizer": "telepathy"}'}, "telepathy"),
    ]:
        with refused(PARAMETER, pattern):
            client.alter_collection_field(simple, field, change)
    index = client.prepare_index_params()
    index.add_index("terms", index_type="SPARSE_INVERTED_INDEX", metric_type="BM25")
    function = Function("words", FunctionType.BM25, ["body"], ["terms"])
    client.add_function_field(simple, FieldSchema("terms", DataType.SPARSE_FLOAT_VECTOR), function, index_params=index)
    wait_until("the row has terms", lambda: len(client.search(simple, ["dog"], anns_field="terms")[0]))
    with refused(PARAMETER, "function depends on it"):
        client.alter_collection_field(simple, "body", {"enable_analyzer": False})


def test_a_bad_analyzer_is_refused_at_creation(client, name):
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field(
        "body", DataType.VARCHAR, max_length=10, enable_analyzer=True, analyzer_params={"tokenizer": "telepathy"}
    )
    with refused(PARAMETER, "field body.*telepathy"):
        client.create_collection(name, schema=schema)


@pytest.mark.process
@pytest.mark.slow
def test_texts_are_matched_by_an_index_and_after_a_kill(start_server):
    server = start_server(env={"HOLDFAST_COORDINATOR__INDEX_ROWS_MIN": "1"})
    client, name = MilvusClient(server.uri), "texts"
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field("body", DataType.VARCHAR, max_length=1000, enable_analyzer=True, enable_match=True)
    index = client.prepare_index_params()
    index.add_index("v", index_type="FLAT", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    rows = [{"id": i, "v": [float(i), 0.0], "body": f"word{i % 10} common"} for i in range(1000)]
    client.insert(name, rows[:900])
    client.flush(name)
    wait_until("a text index is built", lambda: server.metric("holdfast_worker_indexes_built_total") > 0)
    client.insert(name, rows[900:])

    def found(client):
        rows = client.query(name, filter="phrase_match(body, 'word7 common')", output_fields=["id"], limit=1000)
        return [row["id"] for row in rows]

    want = list(range(7, 1000, 10))
    assert found(client) == want
    client.close()
    server.kill9()
    server.start()
    with closing(MilvusClient(server.uri)) as again:
        assert found(again) == want
