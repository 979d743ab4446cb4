"""Whatever a collection holds survives an export with an import, and `holdfast copy`: for random schemas, which change
between writes.

HOLDFAST_ROUND_TRIPS is the number of seeds. A seed is the name of its test, so `-k` runs it again.
"""

import json
import os
import random
from datetime import UTC, datetime, timedelta

import numpy as np
import pytest
from backups import Operator
from data_types import DENSE, DIM, ELEMENTS, METRICS, TYPES, VECTORS, WITH_DEFAULT, Array, Plain, Structs
from importing import importer
from pymilvus import DataType, Function, FunctionType
from pymilvus.grpc_gen import common_pb2, milvus_pb2
from regions import once_loaded

pytestmark = pytest.mark.process

SEEDS = range(int(os.environ.get("HOLDFAST_ROUND_TRIPS", "6")))
#: Some once had offsets with seconds, or beyond those of today.
ZONES = ["UTC", "Asia/Tokyo", "Asia/Manila", "America/Juneau", "Africa/Monrovia"]
#: Fields and dynamic keys share these names, so that one becomes the other.
NAMES = [*"abcdefghijk", "A", "rows", "type", "features", "__index_level_0__"]
TEXTS = ["null", "NaN", " ", "007", "1.2E+15", '"', "\\", "a\r\nb\t", "\x00\x7f", "\u2028\ufeff", "{}", "[1]", "'%"]
#: Values that a format could take for something else, beside the extremes of `TYPES`.
AWKWARD = {
    DataType.FLOAT: [-0.0, 1e-45, 7.038530691851209e-26],
    DataType.DOUBLE: [-0.0, 1e22],
    DataType.VARCHAR: TEXTS,
    DataType.TEXT: TEXTS,
    DataType.TIMESTAMPTZ: ["0000-01-01T00:00:00+14:00", "9999-12-31T23:59:59.999999-12:00", "1840-01-01 00:00:00"],
    DataType.GEOMETRY: ["POINT EMPTY", "POINT ZM (1e-9 -0 3 4)", "GEOMETRYCOLLECTION (MULTIPOINT (EMPTY, 1 2))"],
    DataType.JSON: ["null", '"null"', '""', '"12"', ' {\n"a": 1.0}', {}, [], 2**64 - 1, {"Data": {"LongData": 1}}],
    DataType.SPARSE_FLOAT_VECTOR: [{}, {"3": 7.038530691851209e-26}],
}


def draw(rng, field):
    """A value of a field, in its JSON form."""
    if isinstance(field, Array):
        return [draw(rng, field.element) for _ in range(rng.randint(0, 3))]
    if isinstance(field, Structs):
        return [{name: draw(rng, plain) for name, plain in field.members.items()} for _ in range(rng.randint(0, 3))]
    numbers = [float(np.float32(rng.gauss() * 10 ** rng.randint(-30, 15))) for _ in range(DIM)]
    time = datetime(1800, 1, 1, tzinfo=UTC) + timedelta(days=rng.uniform(0, 90_000))
    drawn = {DataType.FLOAT: numbers, DataType.FLOAT_VECTOR: [numbers], DataType.TIMESTAMPTZ: [time.isoformat()]}
    return rng.choice(field.values + AWKWARD.get(field.kind, []) + drawn.get(field.kind, []))


class Collection:
    """A random collection, and what can happen to it."""

    def __init__(self, client, name, rng):
        self.client, self.name, self.rng = client, name, rng
        self.is_dynamic, self.has_auto_id = rng.random() < 0.6, rng.random() < 0.2
        #: Each field, and whether a row may leave it out.
        self.fields = {"v": (Plain(rng.choice(VECTORS)), False)}
        schema = client.create_schema(enable_dynamic_field=self.is_dynamic)
        key = Plain(rng.choice([DataType.INT64, DataType.VARCHAR]))
        self.keys = key.values + (TEXTS if key.kind == DataType.VARCHAR else list(range(1, 20)))
        key.declare(schema, "id", is_primary=True, auto_id=self.has_auto_id)
        self.fields["v"][0].declare(schema, "v")
        for field_name in rng.sample(NAMES, rng.randint(3, 7)):
            structs = Structs(*rng.sample(ELEMENTS, 2), rng.choice(list(DENSE)))
            self.declare(schema, field_name, rng.random() < 0.6, structs)
        index = self.indexes(self.fields)
        if rng.random() < 0.3:
            self.fields["body"] = (Plain(DataType.VARCHAR), False)
            self.fields["body"][0].declare(schema, "body", enable_analyzer=True, is_partition_key=rng.random() < 0.5)
            schema.add_field("terms", DataType.SPARSE_FLOAT_VECTOR)
            schema.add_function(Function("bm25", FunctionType.BM25, ["body"], ["terms"]))
            index.add_index("terms", index_type="AUTOINDEX", metric_type="BM25")
        settings = {"num_shards": rng.randint(1, 2), "properties": {"timezone": rng.choice(ZONES)}}
        client.create_collection(name, schema=schema, index_params=index, **settings)

    def declare(self, schema, name, nullable, *others):
        rng = self.rng
        textual = rng.choice([DataType.JSON, DataType.TIMESTAMPTZ, DataType.GEOMETRY])
        plain = map(Plain, [textual, *rng.sample(list(TYPES), 3)])
        field = rng.choice([*plain, Array(rng.choice(ELEMENTS)), *others])
        has_default = getattr(field, "kind", None) in WITH_DEFAULT and rng.random() < 0.4
        field.declare(schema, name, nullable=nullable, **({"default_value": draw(rng, field)} if has_default else {}))
        self.fields[name] = (field, nullable or has_default)

    def indexes(self, names):
        index = self.client.prepare_index_params()
        for name in names:
            field = self.fields[name][0]
            members = {f"{name}[{member}]": plain for member, plain in getattr(field, "members", {}).items()}
            for indexed, plain in (members or {name: field}).items():
                if getattr(plain, "kind", None) in VECTORS:
                    index.add_index(indexed, index_type="AUTOINDEX", metric_type=METRICS.get(plain.kind, "L2"))
        return index

    def unused(self):
        return [name for name in NAMES if name not in self.fields]

    def insert(self):
        rng, rows = self.rng, []
        for key in rng.sample(self.keys, 4):
            row = {} if self.has_auto_id else {"id": key}
            for name, (field, is_optional) in self.fields.items():
                row[name] = None if is_optional and rng.random() < 0.3 else field.sent(draw(rng, field))
            if self.is_dynamic and rng.random() < 0.8:
                row |= {name: rng.choice([*TEXTS, None, 1.0, 2**63 - 1, [{}]]) for name in [*self.unused(), 'é "', ""]}
            rows.append(row)
        self.client.insert(self.name, rows)

    def add_field(self, name, kind, **options):
        """As a schema does, so that a field can declare itself here."""
        self.client.add_collection_field(self.name, name, kind, **options)

    def add(self):
        self.declare(self, name := self.rng.choice(self.unused()), True)
        if index := self.indexes([name]):
            self.client.create_index(self.name, index)

    def drop(self):
        if names := [name for name in self.fields if name in NAMES]:
            self.client.drop_collection_field(self.name, name := self.rng.choice(names))
            del self.fields[name]

    def enable_dynamic_keys(self):
        if not self.is_dynamic:
            self.client.alter_collection_properties(self.name, {"dynamicfield.enabled": True})
            self.is_dynamic = True

    def change_zone(self):
        self.client.alter_collection_properties(self.name, {"timezone": self.rng.choice(ZONES)})

    def flush(self):
        self.client.flush(self.name)


def stored(client, name) -> dict:
    """The columns of all rows as the server sends them. pymilvus would merge `$meta` with the fields, and show the JSON
    value null as no value.
    """
    params = [{"key": "limit", "value": "1000"}, {"key": "timezone", "value": "UTC"}]
    request = milvus_pb2.QueryRequest(
        collection_name=name, output_fields=["*"], query_params=params, consistency_level=common_pb2.Strong
    )
    once_loaded(lambda: client.query(name, "", ["count(*)"]))
    answer = client._get_connection()._stub.Query(request)
    assert answer.status.code == 0, answer.status.reason
    for column in answer.fields_data:
        for one in [column, *column.struct_arrays.fields]:
            one.ClearField("field_id")
        documents = column.scalars.json_data.data
        for at, text in enumerate(documents):
            documents[at] = text and json.dumps(json.loads(text)).encode()
    return {column.field_name: str(column) for column in answer.fields_data}


@pytest.fixture(scope="module")
def target(tmp_path_factory, _servers):
    with importer(tmp_path_factory.mktemp("round_trips"), _servers) as running:
        yield running


@pytest.mark.parametrize("seed", SEEDS, ids="seed{}".format)
def test_rows_survive_copy_export_and_import(server, client, name, target, seed):
    rng = random.Random(seed)
    source = Collection(client, name, rng)
    source.insert()
    changes = [source.add, source.add, source.drop, source.enable_dynamic_keys, source.change_zone, source.flush]
    for change in rng.sample(changes, 5):
        change()
        source.insert()
    expected = stored(client, name)

    def check(way):
        found = stored(target.client, name)
        assert found.keys() == expected.keys(), way
        for field, values in expected.items():
            assert found[field] == values, f"{way}: field {field}"

    Operator(target.server, None).run("copy", "--from", server.uri, "--collection", name)
    check("copy")
    properties = {"allow_insert_auto_id": source.has_auto_id, "timezone": rng.choice(ZONES)}
    target.client.alter_collection_properties(name, properties)
    for form in ("parquet", "jsonl"):
        file = target.folder / f"{name}.{form}"
        Operator(server, None).run("export", name, "--to", str(file))
        target.client.truncate_collection(name)
        assert target.run(name, file) == ""
        check(form)
    target.client.drop_collection(name)
    # The first file brings the schema.
    for form in ("parquet", "jsonl"):
        Operator(target.server, None).run("import", str(target.folder / f"{name}.{form}"))
        check(f"holdfast import of {form}")
        target.client.truncate_collection(name)
    target.client.drop_collection(name)
