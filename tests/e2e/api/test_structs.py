"""Arrays of structs as data: every way in and out gives the rows that were written."""

import json

import numpy as np
import pandas as pd
import pytest
from backups import Operator, moment
from bulk_import import FORMATS, completed, start, write
from bulk_import import imports as imports
from expect import PARAMETER, refused
from pymilvus import DataType, MilvusClient
from rest_client import rest as rest
from server import run_holdfast, wait_until

ROWS = 40
#: field, type, options, and the number of an element -> its value.
MEMBERS = [
    ("flag", DataType.BOOL, {}, lambda n: n % 2 == 0),
    ("tiny", DataType.INT8, {}, lambda n: n % 100),
    ("big", DataType.INT64, {}, lambda n: 2**53 + n),
    ("ratio", DataType.FLOAT, {}, lambda n: n / 8),
    ("text", DataType.VARCHAR, {"max_length": 20}, lambda n: f'é, "{n}"'),
    ("v", DataType.FLOAT_VECTOR, {"dim": 2}, lambda n: [n / 4, 1.0]),
    ("half", DataType.FLOAT16_VECTOR, {"dim": 2}, lambda n: np.array([n % 64, 0.5], dtype=np.float16)),
    ("bytes", DataType.INT8_VECTOR, {"dim": 2}, lambda n: np.array([n % 100, -3], dtype=np.int8)),
    ("bits", DataType.BINARY_VECTOR, {"dim": 16}, lambda n: bytes([n % 256, 129])),
]


def struct_of(members=MEMBERS):
    struct = MilvusClient.create_struct_field_schema()
    for field, kind, options, _ in members:
        struct.add_field(field, kind, **options)
    return struct


def schema_of(members=MEMBERS, **options):
    """All vectors of the collection are in the struct `s`."""
    schema = MilvusClient.create_schema(enable_dynamic_field=True)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("n", DataType.INT64, nullable=True)
    options = {"max_capacity": 3, "nullable": True} | options
    schema.add_field("s", DataType.ARRAY, element_type=DataType.STRUCT, struct_schema=struct_of(members), **options)
    return schema


def create(client, name, **options):
    index = client.prepare_index_params()
    for field in ("v", "half", "bytes", "bits"):
        index.add_index(f"s[{field}]", index_type="AUTOINDEX", metric_type="HAMMING" if field == "bits" else "L2")
    client.create_collection(name, schema=schema_of(), index_params=index, consistency_level="Strong", **options)


def elements(key, nulls=True):
    """Some rows are null, and some empty."""
    if nulls and key % 5 == 0:
        return None
    return [{field: value(10 * key + at) for field, _, _, value in MEMBERS} for at in range(key % 4)]


def row(key, nulls=True):
    return {"id": key, "n": key, "s": elements(key, nulls)}


def plain(value):
    """A value that can be compared: pymilvus has several forms for vectors."""
    if isinstance(value, dict):
        return {key: plain(item) for key, item in value.items()}
    if isinstance(value, np.ndarray):
        return value.tolist()
    if isinstance(value, bytes):
        return list(value)
    if isinstance(value, list):
        return plain(value[0]) if len(value) == 1 and isinstance(value[0], bytes) else [plain(item) for item in value]
    return value


def stored(client, name, fields=("*",)):
    return [plain(dict(found)) for found in client.query(name, "id >= 0", output_fields=list(fields))]


def test_rows_come_back_before_and_after_flushes_and_merges(client, name):
    create(client, name, num_shards=2)
    rows = [row(key) for key in range(ROWS)]
    for part in (rows[0::3], rows[1::3]):
        client.insert(name, part)
        client.flush(name)
    client.insert(name, rows[2::3])
    assert stored(client, name) == plain(rows)

    job = client.compact(name)
    wait_until("the segments are merged", lambda: client.get_compaction_state(job) == "Completed", 120)
    assert stored(client, name, ["n", "s"]) == plain(rows)
    pages = client.query_iterator(name, batch_size=ROWS - 3, output_fields=["s[text]", "s[v]"])
    found = [plain(dict(one)) for page in iter(pages.next, []) for one in page]
    some = lambda one: one["s"] and [{"text": it["text"], "v": it["v"]} for it in one["s"]]  # noqa: E731
    assert found == [{"id": one["id"], "s": some(one)} for one in rows]
    [[hit]] = client.search(name, [[70 / 4, 1.0]], anns_field="s[v]", limit=1, output_fields=["s"])
    assert plain(hit["entity"]["s"]) == plain(elements(7))

    # A partial upsert keeps a struct, or replaces all of it.
    client.upsert(name, [{"id": key, "n": -1} for key in (3, 5, ROWS)], partial_update=True)
    client.upsert(name, [{"id": 1, "s": None}, {"id": 10, "s": elements(7)}], partial_update=True)
    for key, change in {3: {"n": -1}, 5: {"n": -1}, 1: {"s": None}, 10: {"s": elements(7)}}.items():
        rows[key] |= change
    assert stored(client, name) == plain([*rows, {"id": ROWS, "n": -1, "s": None}])

    with refused(PARAMETER, r"exceeds max capacity \(3\)"):
        client.insert(name, {"id": 0, "s": elements(2) * 2})
    with refused(PARAMETER, "struct s has no such field"):
        client.query(name, "id >= 0", output_fields=["s[absent]"])
    with refused(PARAMETER, "it would leave no vector field"):
        client.drop_collection_field(name, "s")


def test_a_struct_is_added_altered_and_dropped(client, simple):
    members = [member for member in MEMBERS if member[0] in ("text", "v")]
    parts = [{"text": "a", "v": [1.0, 2.0]}] * 2
    old = {"vector": [0, 0, 0, 0], "n": 0}
    client.insert(simple, {"id": 0, **old})
    client.flush(simple)
    client.insert(simple, {"id": 1, **old})
    client.add_collection_struct_field(simple, "s", struct_of(members), max_capacity=1, nullable=True)
    with refused(PARAMETER, "duplicated field name s"):
        client.add_collection_field(simple, "s", DataType.INT64, nullable=True)

    with refused(PARAMETER, "same max_capacity"):
        client.alter_collection_field(simple, "s[v]", {"max_capacity": 2})
    client.alter_collection_field(simple, "s", {"max_capacity": 2})
    client.alter_collection_field(simple, "s[text]", {"max_length": 30})
    described = client.describe_collection(simple)["fields"][-1]
    assert (described["name"], described["params"]["max_capacity"]) == ("s", 2)
    assert [(it["name"], it["params"]) for it in described["struct_fields"]] == [
        ("text", {"max_length": 30}),
        ("v", {"dim": 2}),
    ]
    client.insert(simple, {"id": 2, "s": parts, **old})
    assert [one["s"] for one in stored(client, simple)] == [None, None, parts]

    client.flush(simple)
    client.release_collection(simple)
    with refused(PARAMETER, r"no vector index on field: \[s\[v\]\]"):
        client.load_collection(simple, load_fields=["id", "vector", "s"])
    client.load_collection(simple, load_fields=["id", "vector", "s[text]"])
    with refused(PARAMETER, "cannot drop sub-field"):
        client.drop_collection_field(simple, "s[text]")
    client.drop_collection_field(simple, "s")
    client.add_collection_struct_field(simple, "s", struct_of(members), max_capacity=2, nullable=True)
    assert [one["s"] for one in stored(client, simple)] == [None] * 3, "the old values must not come back"


def test_schemas_that_are_refused(client, name):
    for members, options, pattern in [
        ([("v", DataType.FLOAT_VECTOR, {}, None)], {}, "dimension is not defined"),
        ([("v", DataType.BINARY_VECTOR, {"dim": 12}, None)], {}, "multiple of 8"),
        ([("v", DataType.SPARSE_FLOAT_VECTOR, {}, None)], {}, "only fixed dimension vector types"),
        ([("j", DataType.JSON, {}, None)], {}, "element type JSON is not supported"),
        ([("n", DataType.INT64, {}, None)], {}, "does not contain vector field"),
        (MEMBERS, {"max_capacity": 4097}, "maximum capacity"),
    ]:
        with refused(PARAMETER, pattern):
            client.create_collection(name, schema=schema_of(members, **options))


def test_rest_defines_writes_and_reads_structs(rest, name):
    def member(field, element, **params):
        kind = "ArrayOfVector" if element.endswith("Vector") else "Array"
        return {"fieldName": field, "dataType": kind, "elementDataType": element, "elementTypeParams": params}

    members = [member("n", "Int64"), member("v", "FloatVector", dim=2), member("bytes", "Int8Vector", dim=2)]
    schema = {
        "fields": [{"fieldName": "id", "dataType": "Int64", "isPrimary": True}],
        "structFields": [{"fieldName": "s", "fields": members, "typeParams": {"max_capacity": 2}}],
    }
    indexes = [{"fieldName": f"s[{field}]", "indexName": field, "metricType": "L2"} for field in ("v", "bytes")]
    target = {"collectionName": name}
    rest("collections/create", schema=schema, indexParams=indexes, consistencyLevel="Strong", **target)
    added = {
        "fieldName": "t",
        "dataType": "ArrayOfStruct",
        "nullable": True,
        "fields": [member("text", "VarChar", max_length=9, max_capacity=2)],
    }
    assert "struct_fields/add" in rest.refused("collections/fields/add", schema=added, **target)[1]
    rest("collections/struct_fields/add", schema=added, **target)
    first, second = rest("collections/describe", **target)["structFields"]
    assert [(it["name"], it["type"], it["elementType"]) for it in first["fields"]] == [
        (it["fieldName"], it["dataType"], it["elementDataType"]) for it in members
    ]
    assert (second["name"], second["type"], second["nullable"]) == ("t", "ArrayOfStruct", True)

    element = {"n": 2**62, "v": [0.5, 1.0], "bytes": [-1, 2]}
    rows = [{"id": 0, "s": [], "t": None}, {"id": 1, "s": [element, element | {"n": 0}], "t": [{"text": "é"}]}]
    rest("entities/insert", data=rows, **target)
    assert rest("entities/query", filter="id >= 0", outputFields=["*"], **target) == rows
    for value, problem in [
        (None, "can't be null"),
        ([{"n": 1}], "element 0: field v is missing"),
        ([element | {"x": 1}], "has no field x"),
        ([element, element | {"v": [1.0]}], "element 1: v: the vector has 1 dimensions"),
    ]:
        assert problem in rest.refused("entities/insert", data=[{"id": 2, "s": value}], **target)[1]


@pytest.mark.process
def test_files_changes_and_copies_have_the_same_rows(imports, client, server, name):
    own, operator = imports.client, Operator(imports, None)
    create(own, "c")
    # The bulk writer takes no null, and changes the rows that it is given.
    for at, file_type in enumerate(FORMATS):
        rows = (row(key, nulls=False) for key in range(5 * at, 5 * at + 5))
        completed(start("c", write(imports.folder, schema_of(), rows, file_type)))
    expected = [row(key, nulls=key >= 20) for key in range(ROWS)]
    before = moment()
    own.insert("c", expected[20:])
    imports.restart()
    assert stored(own, "c") == plain(expected)

    for form in ("parquet", "jsonl"):
        file = imports.folder / f"c.{form}"
        operator.run("export", "c", "--to", str(file))
        create(own, form)
        completed(start(form, file))
        assert stored(own, form) == plain(expected)
    with pytest.raises(RuntimeError, match="use match_any"):
        operator.run("export", "c", "--to", f"{imports.folder}/some/", "--filter", 'element_filter(s, $[text] != "")')
    assert pd.read_parquet(imports.folder / "c.parquet")["s"][7][2]["text"] == elements(7)[2]["text"]
    exported = [json.loads(line) for line in (imports.folder / "c.jsonl").read_text().splitlines()]
    assert [one["s"] for one in exported] == plain([one["s"] for one in expected])
    changes = map(json.loads, operator.run("changes", "c", "--since", before).splitlines())
    inserted = {line["key"]: line["row"]["s"] for line in changes if line["op"] == "insert"}
    assert [inserted[key] for key in range(20, ROWS)] == [one["s"] for one in exported[20:]]

    create(client, name)
    client.insert(name, expected)
    done = run_holdfast(
        "copy", "--from", server.uri, "--server", imports.grpc_address, "--collection", name, timeout=200
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert stored(own, name) == plain(expected)
