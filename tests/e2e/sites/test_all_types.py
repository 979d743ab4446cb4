"""One collection with every data type goes through every way in and out, and every place where rows are kept.

A new type needs a row in `TYPES`: the server must refuse every type that has none.
"""

import csv
import json
from contextlib import closing

import grpc
import numpy as np
import pytest
from backups import Operator, moment
from change_stream import Copy
from cluster import ALL_ROLES, run_cluster, share_folder
from data_types import DENSE, DIM, ELEMENTS, METRICS, TYPES, VECTORS, WITH_DEFAULT, Array, Plain, Structs
from importing import Importer
from pymilvus import DataType, MilvusClient
from pymilvus.grpc_gen import common_pb2, milvus_pb2, milvus_pb2_grpc, schema_pb2
from regions import TIMEOUT, once_loaded, run_regions
from rest_client import Rest
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(600)]

NAME = "all_types"


#: Fields whose names begin with `null_` are nullable. A collection has ten vector fields at most.
FIELDS = {
    **{f"{n}{k.name.lower()}_value": Plain(k) for k in TYPES if k not in VECTORS for n in ("", "null_")},
    **{f"{n}{k.name.lower()}_array": Array(k) for k in ELEMENTS for n in ("", "null_")},
    **{f"null_{k.name.lower()}": Plain(k) for k in VECTORS},
    "vector": Plain(DataType.FLOAT_VECTOR),
    "structs": Structs(*ELEMENTS, DataType.FLOAT_VECTOR),
    "null_structs": Structs(DataType.VARCHAR, DataType.FLOAT16_VECTOR, DataType.INT8_VECTOR),
}
ADDED = {f"added_{kind.name.lower()}": Plain(kind) for kind in TYPES if kind not in VECTORS}
#: What the added fields have in rows that are older, or that leave them out.
DEFAULTS = {name: field.values[-1] if field.kind in WITH_DEFAULT else None for name, field in ADDED.items()}


def create(client, name):
    schema, index = client.create_schema(enable_dynamic_field=True), client.prepare_index_params()
    schema.add_field("id", DataType.INT64, is_primary=True)
    for field_name, field in FIELDS.items():
        field.declare(schema, field_name, nullable=field_name.startswith("null_"))
        members = {f"{field_name}[{member}]": plain for member, plain in getattr(field, "members", {}).items()}
        for indexed, plain in (members or {field_name: field}).items():
            if getattr(plain, "kind", None) in VECTORS:
                index.add_index(indexed, index_type="AUTOINDEX", metric_type=METRICS.get(plain.kind, "L2"))
    zone = {"timezone": "America/New_York"}
    client.create_collection(
        name, schema=schema, index_params=index, num_shards=3, consistency_level="Strong", properties=zone
    )


def add_fields(client, name):
    for field_name, field in ADDED.items():
        default = {} if DEFAULTS[field_name] is None else {"default_value": DEFAULTS[field_name]}
        client.add_collection_field(name, field_name, field.kind, nullable=True, **field.options, **default)


def row(key, turn=0, fields=FIELDS) -> dict:
    """A row in its JSON form. Each turn gives it other values, and in every third its nullable fields are null."""
    is_null = (key + turn) % 3 == 1
    values = {n: None if is_null and n.startswith("null_") else f.value(key + turn) for n, f in fields.items()}
    return {"id": key, **values}


def converted(one: dict, form: str) -> dict:
    """A row in the form `sent` or `normal`, with its dynamic keys beside the fields."""
    one, fields = dict(one), FIELDS | ADDED
    one |= one.pop("$meta", None) or {}
    return {n: v if v is None or n not in fields else getattr(fields[n], form)(v) for n, v in one.items()}


class Model:
    """The rows that the collection must have."""

    def __init__(self, rows=()):
        self.rows = {one["id"]: one for one in rows}

    def written(self, rows, keeps=False) -> list[dict]:
        """Notes a write, and returns its rows for pymilvus. With `keeps`, rows keep what it leaves out."""
        for one in rows:
            self.rows[one["id"]] = (self.rows[one["id"]] if keeps else {}) | one
        return [converted(one, "sent") for one in rows]

    def check(self, stage, found, added=DEFAULTS):
        found = [converted(one, "normal") for one in found]
        assert sorted(one["id"] for one in found) == sorted(self.rows), stage
        for got in found:
            want = converted(added | self.rows[got["id"]], "normal")
            assert got.keys() == want.keys(), f"{stage}: row {got['id']}"
            for field, value in want.items():
                is_equal = got[field] == value
                assert is_equal, f"{stage}: {field} of row {got['id']} is {got[field]!r:.200}, not {value!r:.200}"

    def check_reads(self, stage, client, name=NAME, **options):
        self.check(f"{stage}, query", once_loaded(lambda: client.query(name, "id >= 0", ["*"])), **options)
        [hits] = client.search(name, [[1.0] * DIM], anns_field="vector", limit=100, output_fields=["*"])
        self.check(f"{stage}, search", [hit["entity"] for hit in hits], **options)


def pages(iterator) -> list:
    with closing(iterator):
        return [one for page in iter(lambda: list(iterator.next()), []) for one in page]


def write_files(folder, rows) -> dict[str, list]:
    """The rows in each format that `holdfast export` does not write. NumPy has no null, and so no rows with one."""

    def text(value):
        return value if isinstance(value, str) else json.dumps(value)

    (folder / "rows.json").write_text(json.dumps({"rows": rows}))
    with (folder / "rows.csv").open("w", newline="") as file:
        out = csv.writer(file)
        out.writerow(rows[0])
        out.writerows(["NULL" if value is None else text(value) for value in one.values()] for one in rows)
    whole = [one for one in rows if None not in one.values()]
    for field in rows[0]:
        np.save(folder / f"{field}.npy", np.array([text(one[field]) for one in whole]))
    return {
        "json": (rows, ["rows.json"], {}),
        "csv": (rows, ["rows.csv"], {"nullkey": "NULL"}),
        "numpy": (whole, [f"{field}.npy" for field in rows[0]], {}),
    }


def check_that_the_table_is_complete(address):
    """Every other type is refused: as a field, in an array, and in a struct."""
    limits = [common_pb2.KeyValuePair(key=key, value="8") for key in ("dim", "max_length", "max_capacity")]
    key = {"name": "id", "data_type": DataType.INT64, "is_primary_key": True}
    vector = {"name": "v", "data_type": DataType.FLOAT_VECTOR, "type_params": limits[:1]}
    with grpc.insecure_channel(address) as channel:
        stub = milvus_pb2_grpc.MilvusServiceStub(channel)

        def accepts(in_struct=False, **field):
            field = [{"name": "f", "type_params": limits, **field}]
            structs = [{"name": "s", "fields": field}] if in_struct else []
            fields = [key, vector, *([] if in_struct else field)]
            schema = schema_pb2.CollectionSchema(fields=fields, struct_array_fields=structs).SerializeToString()
            status = stub.CreateCollection(milvus_pb2.CreateCollectionRequest(collection_name="probe", schema=schema))
            if status.code == 0:
                stub.DropCollection(milvus_pb2.DropCollectionRequest(collection_name="probe"))
            return status.code == 0

        # The first of each shows that a refusal is not for another reason.
        for known, options, place in [
            ([*TYPES, DataType.ARRAY], {"element_type": DataType.BOOL}, "data_type"),
            (ELEMENTS, {"data_type": DataType.ARRAY}, "element_type"),
            (ELEMENTS, {"data_type": DataType.ARRAY, "in_struct": True}, "element_type"),
            (list(DENSE), {"data_type": schema_pb2.ArrayOfVector, "in_struct": True}, "element_type"),
        ]:
            others = [number for number in schema_pb2.DataType.values() if number not in known]
            accepted = [number for number in [known[0], *others] if accepts(**options, **{place: number})]
            assert accepted == [known[0]], options


def test_every_type_goes_everywhere(tmp_path, request):
    servers, files = request.getfixturevalue("_servers"), tmp_path / "files"
    files.mkdir()
    with run_regions(tmp_path / "sites", servers, env={"HOLDFAST_IMPORT__LOCATION": str(files)}) as sites:
        primary, model, began = sites.east, Model(), moment()
        client, operator = primary.client(), Operator(primary, tmp_path / "backups")
        check_that_the_table_is_complete(primary.grpc_address)

        create(client, NAME)
        client.insert(NAME, model.written([row(key) for key in range(12)]))
        model.check_reads("insert", client, added={})
        client.flush(NAME)
        model.check_reads("flush", client, added={})
        with closing(Rest(primary.uri)) as rest:
            model.written(rows := [row(key) | {"dynamic": [key, "é"]} for key in range(12, 16)])
            rest("entities/insert", collectionName=NAME, data=rows)
            model.check("REST", rest("entities/query", collectionName=NAME, filter="id >= 0"), added={})
        stream = Copy(NAME)
        stream.read(primary, "--since", began)
        model.check("change stream", stream.rows, added={})
        then, earlier = moment(), Model(model.rows.values())

        # It is seeded with segments and records, and follows what comes later.
        sites.add_standby()
        add_fields(client, NAME)
        model.check_reads("added fields", client)
        client.upsert(NAME, model.written([row(key, 1, FIELDS | ADDED) for key in (0, 1, 2, 13, 16)]))
        model.check_reads("upsert", client)
        # Each field is once among those that are sent, and once among those that stay.
        for keys, names in [((3, 4, 5, 12), list(FIELDS)[::2]), ((6, 7, 8, 14), list(FIELDS)[1::2])]:
            changes = [row(key, 2, {name: FIELDS[name] for name in names}) for key in keys]
            client.upsert(NAME, model.written(changes, keeps=True), partial_update=True)
        model.check_reads("partial upsert", client)
        model.check("query iterator", pages(client.query_iterator(NAME, batch_size=5, output_fields=["*"])))
        # Each page of a search iterator begins beyond the last score, so each row needs another one.
        changes = [{"id": key, "vector": [float(key)] * DIM} for key in model.rows]
        client.upsert(NAME, model.written(changes, keeps=True), partial_update=True)
        hits = pages(
            client.search_iterator(NAME, [[-1.0] * DIM], batch_size=5, anns_field="vector", output_fields=["*"])
        )
        model.check("search iterator", [hit["entity"] for hit in hits])

        primary.kill9()
        client = primary.start(TIMEOUT).client()
        model.check_reads("kill -9", client)
        client.flush(NAME)
        flushed = {segment.segment_id for segment in client.list_persistent_segments(NAME)}
        client.compact(NAME, target_size=64)

        def is_merged():
            return not flushed & {segment.segment_id for segment in client.list_loaded_segments(NAME)}

        wait_until("merged segments are served", is_merged, TIMEOUT, interval=0.1)
        model.check_reads("merge", client)
        client.insert(NAME, model.written([row(17)]))
        standby = sites.west.client()

        def follows_again():
            last = once_loaded(lambda: standby.query(NAME, "id == 17", ["id"], consistency_level="Eventually"))
            return last and sites.west.get("/readyz")[1] == "ready\n"

        wait_until("the standby follows again", follows_again, TIMEOUT, interval=0.1)
        model.check_reads("standby site", standby)
        primary.operate("region", "verify")

        operator.create("nightly")
        operator.restore(f"collection {NAME}", "nightly", "--as", "restored")
        model.check_reads("backup", client, "restored")
        operator.run("restore", "collection", NAME, "--at", then, "--as", "earlier")
        earlier.check_reads("restore to a moment", client, "earlier", added={})

        importer = Importer(primary, files)
        for form in ("parquet", "jsonl"):
            operator.run("export", NAME, "--to", str(files / f"export.{form}"))
            client.truncate_collection("restored")
            assert importer.run("restored", f"export.{form}") == ""
            model.check_reads(f"export as {form}", client, "restored")
        for form, (rows, names, options) in write_files(files, [row(key) for key in range(5)]).items():
            client.truncate_collection("restored")
            assert importer.run("restored", *names, **options) == "", form
            Model(rows).check_reads(f"import of {form}", client, "restored")

        sites.west.kill9()
        with run_cluster(tmp_path, ALL_ROLES, servers, share_folder) as cluster:
            Operator(cluster.nodes[0], None).run("copy", "--from", primary.uri, "--collection", NAME)
            with closing(MilvusClient(cluster.nodes[1].uri)) as at_cluster:
                model.check_reads("copy to a cluster", at_cluster)
                at_cluster.flush(NAME)
                changes = [row(key, 1, {"vector": FIELDS["vector"]}) for key in range(6)]
                at_cluster.upsert(NAME, model.written(changes, keeps=True), partial_update=True)
                model.check_reads("cluster", at_cluster)
