"""Writes files with the bulk writer of pymilvus, and runs import jobs."""

import numpy as np
import pytest
from pymilvus import BulkInsertState, DataType, MilvusClient, connections, utility
from pymilvus.bulk_writer import BulkFileType, LocalBulkWriter
from server import wait_until

FORMATS = [BulkFileType.PARQUET, BulkFileType.JSON, BulkFileType.JSONL, BulkFileType.CSV]
DIM = 16

#: field, type, options, and row number -> value. pandas turns columns of whole numbers with nulls into floats.
FIELDS = [
    ("bool", DataType.BOOL, {}, lambda i: i % 3 == 0),
    ("int8", DataType.INT8, {}, lambda i: [-128, 127, 0][i % 3]),
    ("int16", DataType.INT16, {}, lambda i: i - 150),
    ("int32", DataType.INT32, {}, lambda i: [-(2**31), 2**31 - 1, 0][i % 3]),
    ("int64", DataType.INT64, {}, lambda i: [-(2**63), 2**63 - 1, 2**53 + 1][i % 3]),
    ("float", DataType.FLOAT, {}, lambda i: i / 8),
    ("double", DataType.DOUBLE, {}, lambda i: i / 7),
    ("text", DataType.VARCHAR, {"max_length": 100}, lambda i: ['a, "b"\n', "zwölf 漢字 🦀", "x" * 100][i % 3]),
    ("json", DataType.JSON, {}, lambda i: {"a": i, "b": [None, "é", {}]}),
    ("tags", DataType.ARRAY, {"element_type": DataType.INT16, "max_capacity": 4}, lambda i: list(range(i % 5))),
    (
        "words",
        DataType.ARRAY,
        {"element_type": DataType.VARCHAR, "max_capacity": 4, "max_length": 9},
        lambda i: ["é", "b"][: i % 3],
    ),
    ("maybe", DataType.VARCHAR, {"max_length": 9, "nullable": True}, lambda i: None if i % 2 else f"m{i}"),
    ("maybe_n", DataType.INT32, {"nullable": True}, lambda i: None if i % 2 else i),
    ("maybe_json", DataType.JSON, {"nullable": True}, lambda i: None if i % 2 else {"i": i}),
    ("binary", DataType.BINARY_VECTOR, {"dim": DIM}, lambda i: np.array([i % 256, 7], dtype=np.uint8).tobytes()),
    ("half", DataType.FLOAT16_VECTOR, {"dim": DIM}, lambda i: [float(i % 9)] * DIM),
    ("bfloat", DataType.BFLOAT16_VECTOR, {"dim": DIM}, lambda i: [float(i % 9)] * DIM),
    ("int8s", DataType.INT8_VECTOR, {"dim": DIM}, lambda i: np.full(DIM, i % 100 - 50, dtype=np.int8)),
    ("sparse", DataType.SPARSE_FLOAT_VECTOR, {}, lambda i: {i: 0.5, 100_000: 2.0}),
]


@pytest.fixture
def imports(start_server, tmp_path):
    """A server that imports files from `imports.folder`."""
    folder = tmp_path / "imports"
    folder.mkdir()
    server = start_server(env={"HOLDFAST_IMPORT__LOCATION": str(folder)})
    server.folder = folder
    connections.connect("imports", uri=server.uri)
    server.client = MilvusClient(server.uri)
    yield server
    connections.remove_connection("imports")
    server.client.close()


def start(name, *files, **options):
    return utility.do_bulk_insert(name, [str(file) for file in files], using="imports", **options)


def ended(task, timeout=60.0):
    """The state of an import when it has ended."""

    def state():
        now = utility.get_bulk_insert_state(task, using="imports")
        return now if now.state in (BulkInsertState.ImportCompleted, BulkInsertState.ImportFailed) else None

    return wait_until(f"import {task} has ended", state, timeout)


def completed(task, timeout=60.0):
    state = ended(task, timeout)
    assert state.state_name == "Completed", state
    assert state.progress == 100
    return state


def count(client, name):
    return client.query(name, filter="", output_fields=["count(*)"])[0]["count(*)"]


def write(folder, schema, rows, file_type=BulkFileType.PARQUET):
    """Writes a file for bulk imports. Returns its path."""
    with LocalBulkWriter(schema, str(folder), file_type=file_type) as writer:
        for one in rows:
            writer.append_row(one)
        writer.commit()
        [[path]] = writer.batch_files
    return path
