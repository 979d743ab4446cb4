"""Collections and rows for the tests of exports, copies and the change stream."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import numpy as np
from bulk_import import FIELDS
from pymilvus import DataType, Function, FunctionType
from server import wait_until

PASSWORD = "a long password"

MORE_FIELDS = [
    # The last one changes if its shortest text is read as a double first.
    ("v", DataType.FLOAT_VECTOR, {"dim": 3}, lambda i: [i / 7, -3.4e38, float(np.uint32(0x15AE43FD).view("f4"))]),
    ("maybe_v", DataType.FLOAT_VECTOR, {"dim": 2, "nullable": True}, lambda i: None if i % 2 else [i, 0.1]),
    ("no_half", DataType.BFLOAT16_VECTOR, {"dim": 2, "nullable": True}, lambda i: None),
    ("maybe_bits", DataType.BINARY_VECTOR, {"dim": 8, "nullable": True}, lambda i: None if i % 2 else b"\x81"),
    (
        "maybe_list",
        DataType.ARRAY,
        {"element_type": DataType.DOUBLE, "max_capacity": 2, "nullable": True},
        lambda i: [None, [], [0.1, 1e300]][i % 3],
    ),
    ("any_json", DataType.JSON, {}, lambda i: ['"12"', '{\n "a": [1,\r\n2]}', [1.5], 7, "null"][i % 5]),
    ("preset", DataType.INT64, {"default_value": 7}, lambda i: None if i % 2 else i),
    ("body", DataType.VARCHAR, {"max_length": 20, "enable_analyzer": True}, lambda i: f"word{i}" if i else ""),
]
METRICS = {DataType.BINARY_VECTOR: "HAMMING", DataType.SPARSE_FLOAT_VECTOR: "IP"}


def create_with_all_types(client, name):
    schema = client.create_schema(enable_dynamic_field=True)
    schema.add_field("id", DataType.INT64, is_primary=True)
    index = client.prepare_index_params()
    for field, kind, options, _ in FIELDS + MORE_FIELDS:
        schema.add_field(field, kind, **options)
        if kind.name.endswith("VECTOR"):
            index.add_index(field, index_type="AUTOINDEX", metric_type=METRICS.get(kind, "L2"))
    schema.add_field("terms", DataType.SPARSE_FLOAT_VECTOR)
    schema.add_function(Function("bm25", FunctionType.BM25, ["body"], ["terms"]))
    index.add_index("terms", index_type="AUTOINDEX", metric_type="BM25")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")


def row(i, **dynamic):
    dynamic |= {"Text": [i, None]} if i % 2 else {}
    return {"id": i, **{field: value(i) for field, _, _, value in FIELDS + MORE_FIELDS}, **dynamic}


def create_small(client, name, key=DataType.INT64, **options):
    schema = client.create_schema()
    length = {"max_length": 20} if key == DataType.VARCHAR else {}
    schema.add_field("id", key, is_primary=True, auto_id=options.pop("auto_id", False), **length)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field("j", DataType.JSON, nullable=True)
    index = client.prepare_index_params()
    index.add_index("v", index_type="FLAT", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong", **options)


@contextmanager
def repeated(write):
    """Calls `write` with 1, 2, … until the block ends."""
    begun, done = threading.Event(), threading.Event()

    def repeat():
        turn = 0
        while not done.is_set():
            write(turn := turn + 1)
            begun.set()

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(repeat)
        try:
            wait_until("the first write is done", lambda: begun.is_set() or writing.done())
            yield
        finally:
            done.set()
        writing.result()
