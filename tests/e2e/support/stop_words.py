"""A collection whose analyzer reads its stop words from a file resource."""

from pymilvus import DataType

STOP_WORDS = {"type": "remote", "resource_name": "stop", "file_name": "stop.txt"}
ANALYZER = {"tokenizer": "standard", "filter": [{"type": "stop", "stop_words_file": STOP_WORDS}]}


def create(client, name: str) -> None:
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field(
        "text", DataType.VARCHAR, max_length=99, enable_analyzer=True, enable_match=True, analyzer_params=ANALYZER
    )
    index = client.prepare_index_params()
    index.add_index("v", index_type="FLAT", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
