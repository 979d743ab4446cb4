"""Deleted, replaced and expired rows leave every file by themselves."""

from contextlib import closing, suppress
from pathlib import Path

import pytest
from pymilvus import DataType, MilvusClient
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

SETTINGS = {
    "HOLDFAST_RECOVERY__WINDOW": "1s",
    "HOLDFAST_COORDINATOR__ERASE_AFTER": "1s",
    "HOLDFAST_COORDINATOR__DEAD_ROWS_RETENTION": "1s",
    "HOLDFAST_COORDINATOR__SCHEDULING_PERIOD": "200ms",
    "HOLDFAST_COORDINATOR__GC_GRACE": "2s",
    "HOLDFAST_COORDINATOR__GC_PERIOD": "200ms",
    # No other rule rewrites a segment.
    "HOLDFAST_COORDINATOR__DEAD_FRACTION_MAX": "1.0",
    "HOLDFAST_STREAM_NODE__LINGER": "200ms",
    # It is cleaned up only every five minutes.
    "HOLDFAST_STREAM_NODE__ARCHIVE": "false",
    "HOLDFAST_WAL__FILE_AGE_MAX": "1s",
    "HOLDFAST_WAL__SEGMENT_BYTES": "65536",
}


def files_with(folder: Path, marker: bytes) -> list[Path]:
    found = []
    for path in folder.rglob("*"):
        with suppress(FileNotFoundError, IsADirectoryError):
            found += [path] * (marker in path.read_bytes())
    return found


def rows(prefix: str, count: int) -> list[dict]:
    return [{"id": f"{prefix}-{n}", "vector": [n, 1.0], "text": "harmless"} for n in range(count)]


def test_no_byte_of_a_deleted_or_replaced_row_is_left(start_server):
    server = start_server(env=SETTINGS)
    with closing(MilvusClient(server.uri)) as client:
        schema = client.create_schema()
        schema.add_field("id", DataType.VARCHAR, max_length=32, is_primary=True)
        schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
        schema.add_field("text", DataType.VARCHAR, max_length=32)
        index = client.prepare_index_params()
        index.add_index("vector", index_type="FLAT", metric_type="L2")
        client.create_collection("books", schema=schema, index_params=index, consistency_level="Strong")
        client.insert("books", rows("untouched", 50))
        client.flush("books")
        [untouched] = [segment.segment_id for segment in client.list_persistent_segments("books")]
        [replaced] = rows("replaced", 1)
        client.insert("books", [*rows("kept", 50), *rows("SECRET", 1), replaced | {"text": "SECRET"}])
        client.flush("books")
        assert files_with(server.data_dir / "objects", b"SECRET")
        client.delete("books", ids=["SECRET-0"])
        client.upsert("books", [replaced])
        client.flush("books")

        def stored() -> dict:
            return {segment.segment_id: segment.num_rows for segment in client.list_persistent_segments("books")}

        before = set(stored())
        wait_until("the segment is rewritten", lambda: set(stored()) - before, timeout=120, interval=0.2)
        assert untouched in stored()

    # A start writes the next base of the window at once.
    server.restart()
    wait_until("no file has them", lambda: not files_with(server.data_dir, b"SECRET"), timeout=300, interval=0.5)
    with closing(MilvusClient(server.uri)) as client:
        assert client.query("books", output_fields=["count(*)"])[0]["count(*)"] == 101
