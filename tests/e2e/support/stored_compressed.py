"""The part of the data in `tests/released/` that needs format level 6.

Its texts are long enough to be compressed, in segment files and in the archive. They are split by the tokenizer
`multilingual`, and its vectors are stored in 16 bits. All values follow from the key of a row.
"""

from contextlib import closing
from pathlib import Path
from typing import Any

import numpy as np
from indexes import wait_for_indexes
from pymilvus import DataType, Function, FunctionType, MilvusClient

NAME = "compressed"
ROWS = 4_300
#: A segment needs 4,096 rows for packed terms, and 1 MiB of texts for their compression.
FLUSHED = 4_200
VECTORS = np.random.default_rng(6).standard_normal((ROWS, 8), dtype=np.float32)
#: Sentences without spaces, by a word that only a dictionary finds in each.
SENTENCES = {"数据": "我们每天备份数据。", "京都": "私は京都に住んでいます。"}


def word(key: int) -> str:
    """The one of `SENTENCES` that a row has."""
    return list(SENTENCES)[key % len(SENTENCES)]


def row(key: int) -> dict[str, Any]:
    """The row with this key, as it was written."""
    passage = " ".join(f"Line {line} of passage {key} is about the harbour." for line in range(7))
    return {"id": key, "body": f"{passage} {SENTENCES[word(key)]}", "v": VECTORS[key].tolist()}


def store(uri: str, objects: Path) -> None:
    """Stores the collection, indexed but for its last rows. `objects` is the folder of the server's object store."""
    with closing(MilvusClient(uri)) as client:
        schema = client.create_schema()
        schema.add_field("id", DataType.INT64, is_primary=True)
        analyzer = {"enable_analyzer": True, "analyzer_params": {"tokenizer": "multilingual"}}
        schema.add_field("body", DataType.VARCHAR, max_length=1_000, enable_match=True, **analyzer)
        schema.add_field("v", DataType.FLOAT_VECTOR, dim=8)
        schema.fields[-1].params["stored_as"] = "float16"
        schema.add_field("terms", DataType.SPARSE_FLOAT_VECTOR)
        schema.add_function(Function("bm25", FunctionType.BM25, ["body"], ["terms"]))
        index = client.prepare_index_params()
        index.add_index("v", index_type="HNSW", metric_type="L2")
        index.add_index("terms", index_type="SPARSE_INVERTED_INDEX", metric_type="BM25")
        client.create_collection(NAME, schema=schema, index_params=index, consistency_level="Strong")
        client.insert(NAME, [row(key) for key in range(FLUSHED)])
        client.flush(NAME)
        wait_for_indexes(client, NAME)
        client.insert(NAME, [row(key) for key in range(FLUSHED, ROWS)])
    files = [path.read_bytes() for path in (objects / "data").rglob("*") if path.is_file()]
    for codec in (b"holdfast.dictionary", b"packed-terms"):
        assert any(codec in content for content in files), f"no segment file has a column with {codec}"
