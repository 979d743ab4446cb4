"""`holdfast import`, `search`, `query` and `status`, and the upload route, which shares the import."""

import json
import subprocess
import threading
import urllib.error
import urllib.request
from contextlib import closing
from datetime import UTC, datetime

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from backups import moment
from embedding_server import models as models
from logins import AUTH, ROOT
from pymilvus import DataType, MilvusClient
from server import PROJECT, find_binary, run_holdfast, wait_until
from shell import Shell
from shell import shell as shell
from shell import write as write

pytestmark = pytest.mark.process

FAQ = PROJECT / "examples" / "faq.csv"


def types(report):
    return {field["name"]: field["type"] + "?" * field["nullable"] for field in report["fields"]}


def test_from_a_csv_file_to_a_keyword_search(shell, client, write, name):
    file = write(FAQ.read_text())
    assert "BM25 of answer" in shell.text("import", file, "--text", "answer", "--dry-run")
    assert not client.has_collection(name)
    assert "Imported 10 rows" in shell.text("import", file, "--text", "answer")
    assert "To reset your password" in shell.text("search", name, "reset a password").splitlines()[1]
    assert [hit["id"] for hit in shell("search", name, "password", "--filter", "id > 1")] == [6]
    assert shell("search", name, "zebra") == shell("query", name, "--filter", "id < 0") == []
    assert "first 2 of 10 rows" in shell.text("query", name, "--limit", 2)
    assert shell("import", file)["skipped"] == 10
    client.insert(name, {"question": "From a program?", "answer": "Yes."})
    shell("import", write("Answer,Question\nNo.,From another file?\n"))
    assert shell("query", name, "--count") == 12
    wait_until(
        "status has counted", lambda: (name, 12) in [(it["name"], it["rows"]) for it in shell("status")["collections"]]
    )


def test_parquet_keeps_its_types(shell, tmp_path, name):
    columns = {
        "id": [2**63 - 1, 1],
        "year": [1949, None],
        "isbn": ["0123", "4"],
        "added": [datetime(2024, 1, 31, tzinfo=UTC)] * 2,
        "tags": [["a"], []],
        "place": [[13.4, 52.5], [0.1, 0.2]],
        "more": [{"a": 1}, {"a": 2}],
        "cover": [b"\xff", b"\xfe\xff"],
        "embedding": [[1.0, 0.0], [0.0, 1.0]],
    }
    pq.write_table(pa.table(columns), file := tmp_path / f"{name}.parquet")
    assert '"cover": it has bytes' in shell.refused("import", file)
    found = " ".join(types(shell("import", file, "--exclude", "cover")).values())
    assert found == "int64 int64? varchar timestamptz array<varchar> array<double> json float_vector"
    first = {key: values[0] for key, values in columns.items() if key not in ("cover", "embedding")}
    assert shell("query", name, "--filter", "year > 1900") == [first | {"added": "2024-01-31T00:00:00Z"}]
    assert shell("search", name, "[0.1, 1]")[0]["id"] == 1
    assert "--text COLUMN" in shell.refused("search", name, "a text")


def test_no_value_is_changed_by_its_inferred_type(shell, write, name):
    rows = "".join(f"{n};{10000 + n};{n};{n};{n};{n};TRUE;2024-01-31 12:00:00\n" for n in range(3000))
    last = f"{2**64};01234;0.5;n/a;1,5;;false;2024-07-01\n"
    file = write(f"id;zip;wider;mixed;comma;gap;ok;at\n{rows}{last}")
    report = shell("import", file, "--timezone", "Europe/Berlin")
    for value in ("01234", "n/a", "1,5"):
        assert any(f'"{value}" in file {file}, line 3002' in note for note in report["notes"])
    (row,) = shell("query", name, "--filter", "gap is null")
    assert list(row.values()) == [str(2**64), "01234", 0.5, "n/a", 1.5, None, False, "2024-06-30T22:00:00Z"]
    other = ("import", file, "--collection", "never_created", "--dry-run")
    assert types(shell(*other, "--null", "n/a"))["mixed"] == "int64?"


@pytest.mark.parametrize(
    ("text", "ending", "flags", "expect"),
    [
        ("a,b\n1,2\n3,x\n", "csv", ("--type", "b=int64"), ("line 3", "field b")),
        ("a,b\n1,2024-01-31\n\n3,soon\n", "csv", ("--type", "b=timestamptz"), ("line 4", "soon")),
        ('{"vector": [1, 2]}\n\n{"vector": [1, 2, 3]}\n', "jsonl", (), ("line 3", 'column "vector"')),
        ("a,b\nx,1\n,2\n", "csv", ("--key", "a"), ("line 3", 'column "a"')),
        ("Report,,\na,b,c\nd,e,f\n", "csv", (), ("without a name", "--header-line")),
        ("1,a\n2,b\n", "csv", (), ("line 1", "header")),
        ("a;b\n1,5;12.000\n", "csv", (), ("line 2", "thousands")),
        ("Report\na;b;c\nd;e;f\n", "csv", (), ("line 2", "title")),
        ("a,b\n", "csv", (), ("no rows",)),
    ],
)
def test_an_error_names_its_place_and_nothing_is_created(shell, client, write, name, text, ending, flags, expect):
    message = shell.refused("import", file := write(text, ending), *flags)
    assert all(part in message for part in (str(file), *expect)), message
    assert not client.has_collection(name)


def test_duplicate_keys_lose_rows_only_on_request(shell, client, write, name):
    file = write("id,n\n1,10\n2,20\n1,30\n")
    assert "line 4 is a duplicate" in shell.text("import", file)
    assert [row["n"] for row in shell("query", name)] == [10, 20, 30]
    assert "the collection exists" in shell.refused("import", file, "--key", "id")
    client.drop_collection(name)
    assert "replace the earlier row: 1," in shell.text("import", file, "--key", "id")
    assert shell("query", name) == [{"id": 1, "n": 30}, {"id": 2, "n": 20}]


def test_awkward_names_in_a_folder_of_several_formats(shell, tmp_path, name):
    (folder := tmp_path / name).mkdir()
    (folder / "1.csv").write_text(",Unit price,Größe,in,2nd,a,a,\n0,1,2,3,4,5,6,\n,,,,,,,\n")
    (folder / "2.jsonl").write_text('{"Unit price": 1.5, "a": 7}\n')
    (folder / "_SUCCESS").touch()
    shell("import", folder, "--rename", "a=first")
    first, second = shell("query", name)
    assert first == {"id": 1, "Unit_price": 1, "Grosse": 2, "in_": 3, "_2nd": 4, "first": 5, "a_1": 6}
    assert second == dict.fromkeys(first) | {"id": 2, "Unit_price": 1.5, "first": 7}
    np.save(folder / "Unit price.npy", np.array([8.5]))
    np.save(folder / "a.npy", np.array([9]))
    report = shell("import", folder)
    assert (report["skipped"], report["written"], shell("query", name)[2]["first"]) == (2, 1, 9)


def test_partitioned_folders_keep_their_columns(shell, tmp_path, name):
    rows = [{"id": 1, "year": 2024, "city": "São Paulo/SP"}, {"id": 2, "year": 2025, "city": None}]
    pq.write_to_dataset(pa.Table.from_pylist(rows), tmp_path / name, partition_cols=["year", "city"])
    shell("import", tmp_path / name)
    assert shell("query", name) == rows


def test_mixed_json_values_stay_as_they_are(shell, write, name):
    values = ["123", {"b": 1}, "word", 5, None, ""]
    shell("import", write(json.dumps([{"a": value} for value in values]), "json"))
    assert [row["a"] for row in shell("query", name)] == values


def test_an_existing_collection_and_its_exports(shell, client, write, tmp_path, name):
    schema = client.create_schema(auto_id=True, enable_dynamic_field=True)
    schema.add_field("pk", DataType.INT64, is_primary=True)
    schema.add_field("small", DataType.INT8, nullable=True)
    schema.add_field("vector", DataType.FLOAT16_VECTOR, dim=2)
    client.create_collection(name, schema=schema)
    properties = client.describe_collection(name)["properties"]
    file = write('{"small": 1, "vector": [0.5, 1], "extra": [1]}\n{"vector": [1, 2]}\n', "jsonl")
    assert [shell("import", file, "--partition", "new")["written"] for _ in range(2)] == [2, 0]
    assert client.describe_collection(name)["properties"] == properties
    rows = shell("query", name, "--fields", "*")
    assert [row.get("extra") for row in rows] == [[1], None]
    for ending, expect in (("parquet", "int8?"), ("jsonl", "int64?")):
        shell("export", name, "--to", file := tmp_path / f"{name}_again.{ending}")
        assert types(shell("import", file))["small"] == expect
        assert shell("query", file.stem, "--fields", "*") == rows
        client.drop_collection(file.stem)


@pytest.mark.parametrize(("first_column", "setting"), [("id", "OPENAI_URL"), ("number", "TEI_EMBEDDING_URL")])
def test_a_killed_import_continues(start_server, models, write, name, first_column, setting):
    reached, released = threading.Event(), threading.Event()

    class Calls(list):
        def append(self, call):
            if "a 600" in call[2]:
                reached.set()
                released.wait(120)

    models.seen = Calls()
    server = start_server(env={f"HOLDFAST_MODELS__{setting}": models.url + "/v1"})
    shell = Shell(server)
    file = write(f"{first_column},text\n" + "".join(f"{n},a {n}\n" for n in range(899)) + "899,ooo\n")
    words = ("import", file, "--embed", "text", "--text", "text")
    with subprocess.Popen([find_binary(), *words, "--server", server.grpc_address]) as process:
        try:
            wait_until("the third piece is at the model", reached.is_set, timeout=90)
        finally:
            process.kill()
    server.kill9()
    released.set()
    server.start()
    with closing(MilvusClient(server.uri)) as client:
        client.load_collection(name)
        client.delete(name, ids=[300])
        report = shell(*words)
        assert (report["skipped"], report["written"]) == (511, 389)
        assert "import.checkpoint" not in client.describe_collection(name)["properties"]
    assert [row[first_column] for row in shell("query", name, "--limit", 2000)] == list(range(900))
    assert shell("search", name, "moon")[0]["entity"]["text"] == "ooo"
    assert shell("search", name, "moon", "--in", "text_bm25") == []


def test_an_upload_acts_as_its_caller(start_server):
    server = start_server(env=AUTH | {"HOLDFAST_IMPORT__FILE_BYTES_MAX": "10000"})

    def upload(content, login=ROOT, size=None, **options):
        head = {"files": [{"name": "faq.csv", "bytes": size or len(content)}]} | options
        body, headers = json.dumps(head).encode() + b"\n" + content, {"Authorization": f"Bearer {login}"}
        request = urllib.request.Request(server.uri + "/v2/admin/import", body, headers)
        try:
            with urllib.request.urlopen(request, timeout=120) as answer:
                return json.loads(answer.readlines()[-1])
        except urllib.error.HTTPError as refusal:
            with refusal:
                return refusal.code

    app, faq = "app:users-password", FAQ.read_bytes()
    with closing(MilvusClient(server.uri, token=ROOT)) as client:
        client.create_user(*app.split(":"))
        assert upload(faq, app) == 403
        client.create_role("writer")
        client.grant_privilege_v2("writer", "Insert", "*", "default")
        client.grant_role("app", "writer")
        assert upload(faq, app)["failed"]["code"] == "permission_denied"
        assert [upload(faq, size=9000), upload(faq, size=5), upload(faq * 20), upload(faq, txt=[])] == [400] * 4
        assert upload(faq, dry_run=True)["done"]["rows"] == 10
        assert client.list_collections() == []
        assert upload(faq, text=["answer"])["done"]["written"] == 10
        # A user who may only insert can't choose keys, and so can't replace rows.
        assert "the server has generated the keys" in upload(faq, app)["done"]["notes"][-1]
        assert "line 2" in upload(b"question,answer\na,b,c\n")["failed"]["message"]
        for _ in range(2):
            done = upload(faq, collection="other", replace=True)["done"]
        assert done["notes"][-2].startswith("This replaces the 10 rows")
        client.alter_database_properties("default", {"database.force.deny.writing": "true"})
        assert upload(b"question,answer\na,b\n")["failed"]["code"] == "quota_exceeded"
        assert client.query("faq", output_fields=["count(*)"], consistency_level="Strong")[0]["count(*)"] == 20


def test_help_has_groups():
    groups = run_holdfast("--help").stdout.split("\n\n")
    assert any(group.startswith("Work with data:\n  import") for group in groups)
    own, connection = run_holdfast("export", "--help").stdout.split("Connection:")
    assert "--to " in own and "--server" not in own and "--token-file" in connection


def test_all_commands_name_a_backup_alike(start_server, tmp_path):
    shell, location = Shell(start_server()), tmp_path / "backups"
    shell("import", FAQ)
    for command in ("create", "show", "verify"):
        shell("backup", command, location / "nightly")
    shell("backup", "verify", "nightly", "--from", location)
    shell("restore", "collection", "faq", "--from", location / "nightly", "--as", "again")
    assert "nightly" in shell.text("backup", "list", location)
    shell("backup", "delete", location / "nightly")
    assert "nightly" not in shell.text("backup", "list", "--from", location)


def test_an_import_names_its_metric_and_what_stored_rows_lose(shell, client, write, name):
    def notes(text, *flags):
        return " ".join(shell("import", write(text), *flags)["notes"])

    whole = 'id,year,vector\n1,1965,"[1,2]"\n2,,"[3,4]"\n'
    assert "COSINE" not in notes(whole, "--metric", "L2", "--dry-run")
    assert "searched by COSINE" in notes(whole)
    assert notes(whole) == "Rows replace those with the same id."
    client.create_partition(name, "other")
    said = notes('id,vector\n1,"[1,2]"\n', "--clear-missing")
    assert "lose what the files lack: year. Rows of other partitions move to _default." in said


def test_a_repeated_import_counts_the_edits_that_it_undoes(shell, client, write, name):
    file = write("title\nDune\nEmma\n")
    shell("import", file)
    client.upsert(name, {"id": shell("query", name)[0]["id"], "title": "edited"}, partial_update=True)
    assert shell("import", file)["notes"][-1].endswith("have the values of the files again: 1.")
    assert "again: " not in shell("import", file)["notes"][-1]


def test_an_export_names_the_partitions_and_the_time_to_live_that_it_leaves_out(shell, client, tmp_path, name):
    client.create_collection(name, dimension=2)
    export = ("export", name, "--to", tmp_path / "rows.jsonl", "--overwrite")
    assert shell(*export)["notes"] == []
    client.create_partition(name, "other")
    client.alter_collection_properties(name, {"collection.ttl.seconds": "3600"})
    for when in ((), ("--at", moment())):
        partitions, ttl = shell(*export, *when)["notes"]
        assert "2 partitions" in partitions and "time to live of 3600 s" in ttl
    assert "partitions" not in shell.text(*export, "--partition", "other")
