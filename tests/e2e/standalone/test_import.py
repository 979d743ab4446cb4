"""Bulk imports of the files that pymilvus writes."""

import json

import pytest
from bulk_import import FIELDS, FORMATS, completed, count, ended, start, write
from bulk_import import imports as imports
from expect import PARAMETER, UNSUPPORTED, refused
from pymilvus import DataType, MilvusClient, utility
from pymilvus.bulk_writer import bulk_import, get_import_progress, list_import_jobs
from server import wait_until
from simple_collection import simple_rows
from text_collection import make, row

pytestmark = pytest.mark.process
ROWS = 300


def test_every_type_arrives_as_it_would_by_an_insert(imports):
    client = imports.client
    schema = client.create_schema(enable_dynamic_field=True)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    for field, kind, options, _ in FIELDS:
        schema.add_field(field, kind, **options)
    index = client.prepare_index_params()
    index.add_index("v", index_type="FLAT", metric_type="L2")
    for field, metric in (("binary", "HAMMING"), ("half", "L2"), ("bfloat", "L2"), ("int8s", "L2"), ("sparse", "IP")):
        index.add_index(field, index_type="AUTOINDEX", metric_type=metric)

    def rows():
        for i in range(ROWS):
            yield {"id": i, "v": [i / 2, 0.0], "extra": {"i": [i]}, **{f: value(i) for f, _, _, value in FIELDS}}

    def stored(name):
        return client.query(name, filter="id >= 0", output_fields=["*"], limit=ROWS)

    client.create_collection("inserted", schema=schema, index_params=index, consistency_level="Strong")
    client.insert("inserted", list(rows()))
    expected = stored("inserted")
    assert len(expected) == ROWS
    for file_type in FORMATS:
        name = f"from_{file_type.name}"
        client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
        state = completed(start(name, write(imports.folder, schema, rows(), file_type)))
        assert state.row_count == ROWS
        for got, want in zip(stored(name), expected, strict=True):
            assert got == want, file_type.name


def test_texts_can_be_searched_and_keys_are_generated(imports):
    client = imports.client
    make(client, "texts", shards=2)
    schema = client.create_schema(enable_dynamic_field=False)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("n", DataType.INT64)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field("text", DataType.VARCHAR, max_length=65_535)
    words = ["apple fig", "banana", "fig fig olive"]
    file = write(imports.folder, schema, [row(i, text) for i, text in enumerate(words)])
    completed(start("texts", file))
    hits = client.search("texts", ["fig"], anns_field="text_terms", limit=3)[0]
    assert [hit["id"] for hit in hits] == [2, 0]

    client.create_collection("auto", dimension=4, auto_id=True, metric_type="L2", consistency_level="Strong")
    rows = [{"vector": [i, 0, 0, 0], "n": i} for i in range(5)]
    (imports.folder / "auto.json").write_text(json.dumps(rows))
    state = completed(start("auto", "auto.json", "auto.json"))
    keys = sorted(found["id"] for found in client.query("auto", filter="n >= 0", output_fields=["id"]))
    assert keys == state.ids and len(keys) == 10


def test_a_wrong_row_is_named_and_nothing_is_stored(imports):
    client = imports.client
    client.create_collection("c", dimension=4, metric_type="L2", consistency_level="Strong")
    good = [{"id": i, "vector": [i, 0, 0, 0]} for i in range(10)]
    (imports.folder / "good.json").write_text(json.dumps({"rows": good}))

    def failed(name, content, *expected):
        (imports.folder / name).write_bytes(content)
        state = ended(start("c", "good.json", name))
        assert state.state_name == "Failed"
        for text in (name, *expected):
            assert text in state.failed_reason, state.failed_reason
        assert count(client, "c") == 0

    wrong = [*good, {"id": 10, "vector": [1, 2]}]
    failed("short.json", json.dumps(wrong).encode(), "row 10", "vector")
    failed("cut.json", json.dumps(good)[:-40].encode(), "line 1")
    failed("no.parquet", b"PAR1 and nothing else")
    failed("twice.jsonl", b'{"id": 1, "id": 2, "vector": [0, 0, 0, 0]}', "row 0", "id")
    assert completed(start("c", "good.json")).row_count == 10
    assert count(client, "c") == 10


def test_only_files_of_the_folder_can_be_imported(imports, start_server):
    client = imports.client
    client.create_collection("c", dimension=4, metric_type="L2")
    outside = imports.folder.parent / "outside.json"
    outside.write_text("[]")
    (imports.folder / "link.json").symlink_to(outside)
    for name in (outside, "../outside.json", "link.json", "missing.json", "s3://bucket/a.json"):
        with refused(PARAMETER, "file"):
            start("c", name)
    with refused(UNSUPPORTED, "can be imported"):
        start("c", "vectors.xlsx")
    assert utility.list_bulk_insert_tasks(collection_name="c", using="imports") == []

    other = MilvusClient(start_server(name="without").uri)
    other.create_collection("c", dimension=4, metric_type="L2")
    with refused(UNSUPPORTED, "import.location"):
        other._get_connection().do_bulk_insert("c", "", [str(outside)])
    other.close()


def test_rest_has_the_same_imports(imports):
    client = imports.client
    client.create_collection("c", dimension=4, metric_type="L2", consistency_level="Strong")
    (imports.folder / "a.json").write_text(json.dumps([{"id": 1, "vector": [1, 0, 0, 0]}]))
    url = imports.uri
    job = bulk_import(url, "c", files=[["a.json"]]).json()["data"]["jobId"]
    completed(int(job))
    told = get_import_progress(url, job).json()["data"]
    expected = {"jobId": job, "collectionName": "c", "state": "Completed", "progress": 100}
    assert expected.items() <= told.items()
    assert (told["importedRows"], told["totalRows"]) == (1, 1)
    listed = list_import_jobs(url, "c").json()["data"]["records"]
    assert [one["jobId"] for one in listed] == [job]
    assert count(client, "c") == 1


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_an_import_goes_on_after_kill_9_without_a_row_twice(imports):
    client = imports.client
    client.create_collection("c", dimension=256, auto_id=True, metric_type="L2", consistency_level="Strong")
    rows = 8_000
    vector = json.dumps([0.125] * 256)
    with (imports.folder / "many.jsonl").open("w") as file:
        file.writelines(f'{{"vector": {vector}, "n": {i}}}\n' for i in range(rows))
    task = start("c", "many.jsonl")

    def has_stored(least):
        return utility.get_bulk_insert_state(task, using="imports").row_count >= least

    # The first kill interrupts the check of the file, the others the writing.
    for least in (0, 1, rows // 3):
        wait_until(f"{least} rows are stored", lambda least=least: has_stored(least), 90)
        imports.kill9()
        imports.start()
    state = completed(task, 90)
    assert (state.row_count, count(client, "c")) == (rows, rows)
    found = client.query("c", filter="n >= 0", output_fields=["n"])
    assert sorted(one["n"] for one in found) == list(range(rows))
    assert sorted(one["id"] for one in found) == state.ids


def test_rows_that_exist_are_replaced(imports):
    client = imports.client
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=4)
    schema.add_field("n", DataType.INT64)
    index = client.prepare_index_params()
    index.add_index("vector", index_type="FLAT", metric_type="L2")
    client.create_collection("c", schema=schema, index_params=index, consistency_level="Strong")
    client.create_partition("c", "p")
    client.insert("c", [{**one, "n": -1} for one in simple_rows(range(10))])
    file = write(imports.folder, schema, [{"id": i, "vector": [1.0] * 4, "n": i} for i in range(5, 15)])
    completed(utility.do_bulk_insert("c", [file], partition_name="p", using="imports"))
    found = {one["id"]: one["n"] for one in client.query("c", filter="id >= 0", output_fields=["n"])}
    assert found == {**dict.fromkeys(range(5), -1), **{i: i for i in range(5, 15)}}
