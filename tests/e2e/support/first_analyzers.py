"""Fields whose analyzers have version 1, and questions to them.

`tests/released/analyzers-*.tar.xz` has the data directory of a release that knew no other version, with the answers that
it gave. `HOLDFAST_BIN=… first_analyzers.py ARCHIVE` writes such an archive.
"""

import json
import subprocess
import sys
import tempfile
from pathlib import Path

from pymilvus import DataType, Function, FunctionType, MilvusClient
from server import Server, wait_until

NAME = "first"
DETAILS = ["token", "start_offset", "end_offset", "position", "position_length"]
LISTS = ["_arabic_", "_chinese_", "_french_", "_hungarian_", "_spanish_", "_thai_", "_turkish_"]
RULES = ["ship, boat, vessel", "bike => bicycle", r"la, los\ angeles"]
DEFINITIONS = {
    "plain": None,
    "english": {"type": "english"},
    "chinese": {"type": "chinese"},
    "arabic": {"type": "arabic"},
    "thai": {"type": "thai"},
    "icu": {"tokenizer": "icu", "filter": ["lowercase", "removepunct"]},
    "spaces": {"tokenizer": "icu"},
    "folded": {"tokenizer": "whitespace", "filter": ["lowercase", "asciifolding"]},
    "groups": {"tokenizer": {"type": "char_group", "delimiters": ["whitespace", "punctuation", "o"]}},
    "large": {"tokenizer": {"type": "jieba", "dict": ["_extend_default_"], "hmm": False}},
    "sounds": {"tokenizer": "jieba", "filter": [{"type": "pinyin", "keep_joined_full_pinyin": True}]},
    "lists": {"tokenizer": "whitespace", "filter": [{"type": "stop", "stop_words": LISTS}]},
    "synonyms": {"tokenizer": "standard", "filter": ["lowercase", {"type": "synonym", "synonyms": RULES}]},
    "parts": {"tokenizer": "standard", "filter": [{"type": "decompounder", "word_list": ["segel", "boot"]}]},
}
TEXTS = [
    "Green, boat",
    "a green fishing boat",
    "blue vessel in Los Angeles",
    "bicycle shop",
    "tuk",
    "Ko\u0308ln Köln İzmir Was\u00adser",
    "नमस्ते दुनिया",
    "我在北京大学学习 安全 问题",
    "على علي دولار يناير",
    "ทดสอบภาษาไทย สำหรับ วัน",
    "avions été estados ő õ _turkish_",
    "ein segelboot liegt",
]
CONDITIONS = [
    "phrase_match({}, 'green boat', 1)",
    "phrase_match({}, 'bike shop')",
    "phrase_match({}, 'tuk tuk', 1)",
    "phrase_match({}, '在学习', 2)",
    "phrase_match({}, 'segel boot')",
    "text_match({}, 'green ship', minimum_should_match=2)",
    "text_match({}, 'ln دولار avions 安全')",
]


def create(client: MilvusClient) -> None:
    """Creates the collection, unless it exists."""
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    for field, definition in DEFINITIONS.items():
        params = {"analyzer_params": definition} if definition else {}
        schema.add_field(field, DataType.VARCHAR, max_length=200, enable_analyzer=True, enable_match=True, **params)
    schema.add_field("terms", DataType.SPARSE_FLOAT_VECTOR)
    schema.add_function(Function("words", FunctionType.BM25, ["plain"], ["terms"]))
    client.create_collection(NAME, schema=schema, consistency_level="Strong")


def rows(first_id: int) -> list[dict]:
    """A row for each text, which it has in all fields."""
    return [{"id": first_id + i} | dict.fromkeys(DEFINITIONS, text) for i, text in enumerate(TEXTS)]


def answers(client: MilvusClient) -> dict:
    """The parameters and tokens of each field, and what filters and a search find."""
    found = {f"params of {f['name']}": f["params"] for f in client.describe_collection(NAME)["fields"]}
    for field in DEFINITIONS:
        results = client.run_analyzer(TEXTS, collection_name=NAME, field_name=field, with_detail=True)
        found[f"tokens of {field}"] = [[[t[key] for key in DETAILS] for t in r.tokens] for r in results]
        for condition in (condition.format(field) for condition in CONDITIONS):
            found[condition] = [row["id"] for row in client.query(NAME, filter=condition, output_fields=["id"])]
    hits = client.search(NAME, ["ln"], anns_field="terms")[0]
    found["search"] = sorted([hit["id"], round(hit["distance"], 4)] for hit in hits)
    return found


def main(archive: Path) -> None:
    """Stores rows with text indexes, and rows that are only in the log."""
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        server = Server(folder / "data", folder / "log", env={"HOLDFAST_COORDINATOR__INDEX_ROWS_MIN": "1"}).start()
        try:
            client = MilvusClient(server.uri)
            create(client)
            index = client.prepare_index_params()
            index.add_index("terms", index_type="SPARSE_INVERTED_INDEX", metric_type="BM25")
            client.create_index(NAME, index)
            client.load_collection(NAME)
            client.insert(NAME, rows(0))
            client.flush(NAME)

            def text_indexes() -> int:
                files = (path for path in folder.rglob("*") if path.is_file() and "objects" in path.parts)
                return sum(b"HOLDFTXT" in path.read_bytes()[:4096] for path in files)

            wait_until("the text indexes are built", lambda: text_indexes() >= len(DEFINITIONS), timeout=120)
            client.insert(NAME, rows(100))
            (folder / "answers.json").write_text(json.dumps(answers(client)))
        finally:
            server.kill9()
        # Most files are preallocated, and empty.
        subprocess.run(["cp", "-a", "--sparse=always", folder / "data", folder / "packed"], check=True)
        subprocess.run(["tar", "-C", folder, "-cSJf", archive, "packed", "answers.json"], check=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
