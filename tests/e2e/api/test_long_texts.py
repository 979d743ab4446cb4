"""The type Text: values beyond those of a VarChar are searched by their terms, and by nothing else."""

from expect import PARAMETER, refused
from pymilvus import DataType, FieldSchema, Function, FunctionType, LexicalHighlighter

LIMIT = 16 << 20


def create(client, name, **options):
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("body", DataType.TEXT, enable_analyzer=True, enable_match=True, nullable=True, **options)
    schema.add_field("plain", DataType.TEXT, nullable=True)
    schema.add_field("terms", DataType.SPARSE_FLOAT_VECTOR)
    schema.add_function(Function("bm25", FunctionType.BM25, ["body"], ["terms"]))
    index = client.prepare_index_params()
    index.add_index("terms", index_type="SPARSE_INVERTED_INDEX", metric_type="BM25")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")


def test_long_texts_are_searched_matched_and_highlighted(client, name):
    create(client, name)
    bodies = ["hay " * 20_000 + "golden needle", "a needle", None]
    client.insert(name, [{"id": key, "body": body} for key, body in enumerate(bodies)])
    for _ in ("growing", "flushed"):
        assert [row["body"] for row in client.query(name, "id >= 0", ["body"])] == bodies
        assert [row["id"] for row in client.query(name, "text_match(body, 'needle')", ["id"])] == [0, 1]
        assert [row["id"] for row in client.query(name, "phrase_match(body, 'golden needle')", ["id"])] == [0]
        [[hit]] = client.search(name, ["golden"], highlighter=LexicalHighlighter(highlight_search_text=True))
        assert hit["highlight"]["body"]["fragments"] == ["<em>golden</em> needle"]
        client.flush(name)


def test_the_limits_of_a_text(client, name):
    create(client, name, analyzer_params={"tokenizer": "standard", "filter": [{"type": "regex", "expr": "^a"}]})
    client.insert(name, {"id": 1, "plain": "x" * LIMIT})
    assert len(client.get(name, 1, ["plain"])[0]["plain"]) == LIMIT
    with refused(PARAMETER, f"exceeds max length \\({LIMIT}\\)"):
        client.insert(name, {"id": 2, "plain": "x" * (LIMIT + 1)})
    with refused(PARAMETER, "an analyzer with a regular expression takes at most 65535"):
        client.insert(name, {"id": 2, "body": "a" * 65_536})
    parts = {"tokenizer": "whitespace", "filter": [{"type": "decompounder", "word_list": ["ab", "cd"]}]}
    options = {"enable_analyzer": True, "enable_match": True, "analyzer_params": parts}
    client.add_collection_field(name, "parts", DataType.TEXT, nullable=True, **options)
    with refused(PARAMETER, "the text has more than .* words"):
        client.insert(name, {"id": 2, "parts": "a " * (2**20 + 1)})


def test_what_a_text_is_not_for(client, name):
    with refused(PARAMETER, "a Text field has no default"):
        create(client, name, default_value="x")
    create(client, name)
    for text in ["plain == 'a'", "body like 'a%'", "body in ['a']", "plain is null"]:
        with refused(PARAMETER, "filter on text field"):
            client.query(name, text)
    index = client.prepare_index_params()
    index.add_index("plain", index_type="INVERTED")
    with refused(PARAMETER, "TEXT field does not support user-created scalar index"):
        client.create_index(name, index)
    with refused(PARAMETER, "default value is not supported when adding TEXT field"):
        client.add_collection_field(name, "more", DataType.TEXT, nullable=True, default_value="x")
    index = client.prepare_index_params()
    index.add_index("more", index_type="SPARSE_INVERTED_INDEX", metric_type="BM25")
    function = Function("later", FunctionType.BM25, ["body"], ["more"])
    with refused(PARAMETER, "adding a BM25 function with a TEXT input field"):
        client.add_function_field(name, FieldSchema("more", DataType.SPARSE_FLOAT_VECTOR), function, index_params=index)
