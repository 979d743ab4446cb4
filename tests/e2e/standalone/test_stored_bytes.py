"""The archive is compressed, and the status says what the files of each collection take."""

import json
import shutil
from contextlib import closing

import numpy as np
import pytest
from archive_files import COMPRESSED, decompressed
from backups import Operator, moment
from files import bytes_in, files_matching
from pymilvus import DataType, MilvusClient
from recovery import wait_for_archive
from server import wait_until

pytestmark = [pytest.mark.process]

VECTORS = np.random.default_rng(0).standard_normal((400, 384), dtype=np.float32)
ROWS = [{"id": key, "vector": it.tolist(), "text": f"passage {key}, " * 70} for key, it in enumerate(VECTORS)]


def create(client: MilvusClient, name: str) -> None:
    schema = client.create_schema().add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("text", DataType.VARCHAR, max_length=2_000).add_field("vector", DataType.FLOAT_VECTOR, dim=384)
    indexes = client.prepare_index_params()
    indexes.add_index("vector", "HNSW", metric_type="L2", params={"M": 4, "efConstruction": 8})
    client.create_collection(name, schema=schema, index_params=indexes, consistency_level="Strong")


def read(client: MilvusClient, name: str) -> list[dict]:
    return [row | {"vector": list(row["vector"])} for row in client.query(name, "id >= 0", ["*"])]


def test_compressed_records_are_scrubbed_and_replayed(start_server):
    server = start_server()
    operator = Operator(server, None)
    with closing(MilvusClient(server.uri)) as client:
        create(client, "books")
        client.insert("books", ROWS)
        then = moment()
        wait_for_archive(server)
        [file] = files_matching(server.data_dir, "archive/*/*/*-*")
        stored = file.read_bytes()
        assert stored.startswith(COMPRESSED) and len(stored) < 0.9 * VECTORS.nbytes
        assert VECTORS.tobytes() in decompressed(stored)

        file.write_bytes(stored[:5_000] + bytes(100) + stored[5_100:])
        assert "copied from the log" in operator.run("store", "scrub", "--repair")
        assert file.read_bytes() == stored
        client.delete("books", ids=[0])
        wait_for_archive(server)
    server.kill9()
    shutil.rmtree(server.data_dir / "wal")
    (server.data_dir / "meta.redb").unlink()
    with closing(MilvusClient(server.start().uri)) as client:
        assert read(client, "books") == ROWS[1:]
        operator.run("restore", "collection", "books", "--at", then, "--as", "before")
        client.load_collection("before")
        assert read(client, "before") == ROWS


def test_the_status_has_the_bytes_of_each_collection(start_server):
    server = start_server(
        env={"HOLDFAST_COORDINATOR__INDEX_ROWS_MIN": "100", "HOLDFAST_COORDINATOR__GC_INTERVAL": "200ms"}
    )
    operator = Operator(server, None)
    objects = server.data_dir / "objects"

    def measured(what: str, is_reached) -> dict:
        def found():
            status = json.loads(operator.run("ctl", "status", "--json"))
            stored = {it["name"]: it.get("stored") for it in status["collections"]}
            return all(stored.values()) and is_reached(stored["books"]) and stored | {"all": status["storage"]}

        return wait_until(what, found, timeout=90)

    with closing(MilvusClient(server.uri)) as client:
        create(client, "books")
        create(client, "empty")
        client.insert("books", ROWS)
        client.flush("books")
        stored = measured("the index is measured", lambda it: it["indexes_bytes"])
        assert stored["empty"] == {"rows_bytes": 0, "indexes_bytes": 0, "history_bytes": 0}
        assert stored["books"]["indexes_bytes"] == bytes_in(objects / "idx")
        files = bytes_in(objects / "data")
        assert files < stored["books"]["rows_bytes"] <= files + bytes_in(objects / "man")
        assert "\nSTORED  ROWS " in operator.run("ctl", "status")

        # The trim writes a base, which keeps the files for the recovery window.
        operator.run("store", "trim", "--keep", "0s")
        client.truncate_collection("books")
        stored = measured("the rows are history", lambda it: it["rows_bytes"] < 1_000)
        assert files < stored["books"]["history_bytes"] == stored["all"]["window_bytes"]
