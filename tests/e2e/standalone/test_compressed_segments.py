"""Long texts, JSON and BM25's terms are stored compressed, and no reader can tell."""

import random
from contextlib import closing
from pathlib import Path

import markers
import pytest
from backups import Operator, moment
from erasure import AT_ONCE
from files import files_matching, files_with
from indexes import wait_for_indexes
from pymilvus import DataType, Function, FunctionType, MilvusClient
from scrubbing import ON_COMMAND, flip, scrub
from segment_files import codecs
from server import Server, wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

#: Enough rows for packed terms, and enough bytes for compressed columns.
ROWS = 4_200
COMPRESSED = {"text": "zstd", "$meta": "zstd", "words": "packed-terms"}


def row(key: int) -> dict:
    words = random.Random(key).choices(["harbour", "lighthouse", "fährschiff", "breakwater", "anchorage"], k=50)
    text = f"{markers.TEXT} passage{key:05} " + " ".join(words[:25])
    return {"id": key, "vector": [key, 1.0], "text": text, "group": key % 7, "note": " ".join(words[25:])}


def fill(client: MilvusClient, name: str, more_rows=(), **options) -> None:
    schema = client.create_schema(enable_dynamic_field=True)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field("text", DataType.VARCHAR, max_length=999, enable_analyzer=True)
    schema.add_field("words", DataType.SPARSE_FLOAT_VECTOR)
    schema.add_function(Function("bm25", FunctionType.BM25, ["text"], ["words"]))
    indexes = client.prepare_index_params()
    indexes.add_index("vector", "FLAT", metric_type="L2")
    indexes.add_index("words", "AUTOINDEX", metric_type="BM25")
    client.create_collection(name, schema=schema, index_params=indexes, consistency_level="Strong", **options)
    client.insert(name, [*map(row, range(ROWS)), *more_rows])
    client.flush(name)


def check(client: MilvusClient, name: str) -> None:
    fields = ["vector", "text", "group", "note"]
    found = client.query(name, 'text like "%passage0410%" and group != 3', output_fields=fields)
    assert list(found) == [row(key) for key in range(4_100, 4_110) if key % 7 != 3]
    [[hit]] = client.search(name, ["passage00123"], anns_field="words", output_fields=["text"])
    assert hit["entity"]["text"] == row(123)["text"]


def files(server: Server, client: MilvusClient, name: str) -> list[Path]:
    folder = server.data_dir / "objects" / "data" / str(client.describe_collection(name)["collection_id"])
    return files_matching(folder, "*.arrow")


def compressed_columns(server: Server, client: MilvusClient, name: str) -> dict[str, str]:
    return {column: codec for path in files(server, client, name) for column, codec in codecs(path).items()}


def test_compressed_files_are_restored_repaired_and_read_by_ranges(start_server, tmp_path):
    server = start_server(env=ON_COMMAND)
    operator = Operator(server, tmp_path / "backups")
    with closing(MilvusClient(server.uri)) as client:
        fill(client, "notes")
        fill(client, "plain", properties={"collection.compression.enabled": "false"})
        assert compressed_columns(server, client, "notes") == COMPRESSED
        assert compressed_columns(server, client, "plain") == {}
        small, large = (sum(it.stat().st_size for it in files(server, client, name)) for name in ("notes", "plain"))
        assert small < 0.5 * large
        wait_for_indexes(client, "notes")
        check(client, "notes")

        operator.create("b")
        operator.restore("collection notes", "b", "--as", "restored")
        check(client, "restored")
        before = moment()
        client.delete("notes", filter="id >= 0")
        operator.run("restore", "collection", "notes", "--at", before, "--as", "earlier")
        check(client, "earlier")

        client.release_collection("restored")
        client.alter_collection_properties("restored", {"warmup": "disable"})
        client.load_collection("restored")
        check(client, "restored")
        [damaged] = [it for it in files(server, client, "restored") if it.name == "columns.arrow"]
    original = damaged.read_bytes()
    server.stop()
    flip(damaged)
    server.start()
    code, findings = scrub(server)
    assert code == 1 and [server.data_dir / "objects" / it["object"] for it in findings] == [damaged]
    assert scrub(server, "--repair")[0] == 0
    assert damaged.read_bytes() == original


def test_an_erased_text_leaves_the_compressed_files_and_their_dictionaries(start_server):
    server = start_server(env=AT_ONCE)
    data = server.data_dir / "objects" / "data"
    secret = "a sentence that many rows repeat, so that the dictionary has it too"
    with closing(MilvusClient(server.uri)) as client:
        fill(client, "notes", [row(key) | {"text": f"{secret} {row(key)['text']}"} for key in range(-400, 0)])
        [first] = client.list_persistent_segments("notes")
        assert files_with(data, secret.encode())
        client.delete("notes", filter="id < 0")
        client.flush("notes")

        def is_rewritten() -> bool:
            segments = client.list_persistent_segments("notes")
            return [it.num_rows for it in segments if it.segment_id != first.segment_id] == [ROWS]

        wait_until("the segment is rewritten", is_rewritten, timeout=120)
    # A start writes the next base of the window at once, which frees the old files.
    server.restart()
    wait_until("no file has it", lambda: not files_with(data, b"many rows repeat"), timeout=180, interval=0.5)
    with closing(MilvusClient(server.uri)) as client:
        assert compressed_columns(server, client, "notes") == COMPRESSED
        check(client, "notes")


def test_texts_are_compressed_before_they_are_encrypted(start_server, tmp_path):
    server = start_server(env=markers.key_file(tmp_path / "key"))
    with closing(MilvusClient(server.uri)) as client:
        fill(client, "notes")
        check(client, "notes")
        [columns] = [it for it in files(server, client, "notes") if it.name == "columns.arrow"]
    assert columns.stat().st_size < 0.5 * sum(len(row(key)["text"] + row(key)["note"]) for key in range(ROWS))
    assert b"holdfast.dictionary" not in columns.read_bytes()
