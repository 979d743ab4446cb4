"""Deleted and replaced rows leave every file by themselves.

Only the object store is searched, without an archive. With HOLDFAST_ERASURE_OF_LOGS=1 it is the whole data directory,
with one. That takes two minutes, because the logs keep a write for as long as it may be retried.
"""

import os
from contextlib import closing

import pytest
from erasure import AT_ONCE
from files import files_with
from pymilvus import DataType, MilvusClient
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

WITH_LOGS = "HOLDFAST_ERASURE_OF_LOGS" in os.environ
SETTINGS = AT_ONCE | {"HOLDFAST_STREAM_NODE__ARCHIVE": str(WITH_LOGS).lower()}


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

        def stored() -> set[int]:
            return {segment.segment_id for segment in client.list_persistent_segments("books")}

        [untouched] = stored()
        [replaced] = rows("replaced", 1)
        client.insert("books", [*rows("kept", 50), *rows("SECRET", 1), replaced | {"text": "SECRET"}])
        client.flush("books")
        assert files_with(server.data_dir / "objects", b"SECRET")
        client.delete("books", ids=["SECRET-0"])
        client.upsert("books", [replaced])
        client.flush("books")

        def is_rewritten() -> bool:
            # The first rewrite may keep a row that has only just died. A base would then hold that for a minute.
            present = stored()
            files = files_with(server.data_dir / "objects" / "data", b"SECRET")
            return present.isdisjoint(int(path.parent.name.partition(".")[0]) for path in files)

        wait_until("the segment is rewritten", is_rewritten, timeout=120, interval=0.2)
        assert untouched in stored()

    # A start writes the next base of the window at once.
    server.restart()
    folder = server.data_dir if WITH_LOGS else server.data_dir / "objects"
    wait_until("no file has them", lambda: not files_with(folder, b"SECRET"), timeout=300, interval=0.5)
    with closing(MilvusClient(server.uri)) as client:
        assert client.query("books", output_fields=["count(*)"])[0]["count(*)"] == 101
