"""A collection with BM25 functions, and a comparison of its scores with the formula."""

from bm25 import assert_scores, bm25
from pymilvus import (
    DataType,
    Function,
    FunctionType,
)

WORDS = (
    *("apple", "banana", "cherry", "date", "elder", "fig", "grape", "hazel"),
    *("iris", "jade", "kiwi", "lemon", "mango", "nut", "olive"),
)
QUERIES = ("apple", "fig grape", "olive olive apple", "banana cherry date elder", "Kiwi, unknown", "unknown")


def make(client, name, shards=1, fields=("text",), index=None, **text):
    """A collection whose texts can be searched: the words of field `x` are in `x_terms`."""
    schema = client.create_schema(enable_dynamic_field=False)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("n", DataType.INT64)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    indexes = client.prepare_index_params()
    indexes.add_index("v", index_type="FLAT", metric_type="L2")
    for field in fields:
        schema.add_field(field, DataType.VARCHAR, max_length=65_535, enable_analyzer=True, **text)
        schema.add_field(f"{field}_terms", DataType.SPARSE_FLOAT_VECTOR)
        schema.add_function(
            Function(
                name=f"{field}_bm25",
                function_type=FunctionType.BM25,
                input_field_names=[field],
                output_field_names=[f"{field}_terms"],
            )
        )
        indexes.add_index(f"{field}_terms", **(index or {"index_type": "AUTOINDEX", "metric_type": "BM25"}))
    client.create_collection(name, schema=schema, index_params=indexes, consistency_level="Strong", num_shards=shards)


def row(key, text, **more):
    return {"id": key, "n": key % 4, "v": [float(key), 0.0], "text": text, **more}


def random_text(rng):
    # The first words are frequent, the last ones rare.
    return " ".join(WORDS[min(int(rng.expovariate(0.3)), len(WORDS) - 1)] for _ in range(rng.randrange(12)))


def check(client, name, texts, limit=10):
    """All queries at once, and each by itself."""
    found = client.search(name, list(QUERIES), anns_field="text_terms", limit=limit, output_fields=["text"])
    for query, hits in zip(QUERIES, found, strict=True):
        assert_scores(hits, bm25(texts, query), limit)
        assert all(hit["entity"]["text"] == texts[hit["id"]] for hit in hits)
    alone = client.search(name, [QUERIES[1]], anns_field="text_terms", limit=500)[0]
    assert_scores(alone, bm25(texts, QUERIES[1]), 500)
