"""An import destroys nothing that it has not named, and leaves the rows of its files."""

import json

import pytest
from embedding_server import models as models
from pymilvus import DataType
from shell import on_a_terminal
from shell import shell as shell
from shell import write as write
from syncing import syncer as syncer

pytestmark = pytest.mark.process


def lines(*rows: dict) -> str:
    return "".join(json.dumps(row) + "\n" for row in rows)


def stored(client, name, **options) -> list[dict]:
    return list(client.query(name, limit=1000, output_fields=["*"], consistency_level="Strong", **options))


def create_shelf(client, name, *, nullable: bool) -> list[dict]:
    """Creates a collection with a row in each of two partitions, and returns the rows."""
    schema = client.create_schema(enable_dynamic_field=True)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("title", DataType.VARCHAR, max_length=100)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2, nullable=nullable)
    client.create_collection(name, schema=schema, index_params=client.prepare_index_params("vector"))
    rows = [{"id": n, "title": "old", "vector": [n, 0.5], "owner": "ann", "tag": n} for n in (1, 2)]
    for row, partition in zip(rows, ("left", "right"), strict=True):
        client.create_partition(name, partition)
        client.insert(name, row, partition_name=partition)
    return rows


@pytest.mark.parametrize("nullable", [True, False])
def test_a_sync_leaves_alone_what_its_file_lacks(shell, client, write, name, nullable):
    first, second = create_shelf(client, name, nullable=nullable)
    file = write(lines({"id": 1, "title": "new", "tag": 7}, {"id": 2, "title": "old"}), "jsonl")
    assert "lack: vector" in shell.text("import", file, "--sync")
    del second["tag"]
    assert stored(client, name, partition_names=["left"]) == [first | {"title": "new", "tag": 7}]
    assert stored(client, name, partition_names=["right"]) == [second]
    assert shell("import", file, "--sync")["changes"]["unchanged"] == 2

    if nullable:
        shell("import", write("id,title\n1,moved\n2,old\n3,more\n"), "--sync", "--partition", "right")
        added = {"id": 3, "title": "more", "vector": None}
        assert stored(client, name, partition_names=["right"]) == [first | {"title": "moved", "tag": 7}, second, added]
    else:
        assert "required field vector" in shell.refused("import", write("id,title\n1,a\n2,b\n3,c\n"), "--sync")
        assert stored(client, name)[1] == second


@pytest.mark.parametrize("nullable", [True, False])
def test_an_import_changes_only_the_columns_of_its_file(shell, client, write, name, nullable):
    first, second = create_shelf(client, name, nullable=nullable)
    shell("import", write("id,title,tag\n1,new,7\n"))
    assert stored(client, name, partition_names=["left"]) == [first | {"title": "new", "tag": 7}]
    assert stored(client, name, partition_names=["right"]) == [second]

    assert "stored rows have numbers there" in shell.refused("import", write("id,tag\n2,none\n"))
    changes = write("id;tag;zip\n2;9,50;01234\n3;1,50;\n")
    assert "--update-only" in shell.refused("import", changes)
    assert "Would import 1 row" in shell.text("import", changes, "--update-only", "--dry-run")
    assert stored(client, name)[1] == second
    assert "lacks their keys: 1 row" in shell.text("import", changes, "--update-only")
    assert stored(client, name)[1:] == [second | {"tag": 9.5, "zip": "01234"}]

    shell("import", write(lines({"id": 2, "title": "bare", "vector": [1, 2]}), "jsonl"), "--clear-missing")
    assert stored(client, name)[1] == {"id": 2, "title": "bare", "vector": [1, 2]}


def test_a_sync_names_the_values_that_it_is_told_to_clear(shell, client, write, name):
    rows = create_shelf(client, name, nullable=True)
    command = ("import", write("id,title\n1,old\n2,old\n"), "--sync", "--clear-missing")
    other = write(lines({"id": 3, "title": "more", "vector": [1, 2]}), "jsonl")
    assert 'lacks the column "vector"' in shell.text("import", command[1], other, "--sync", "--dry-run")
    effect = "owner in 2 rows, tag in 2 rows, vector in 2 rows"
    assert effect in shell.text(*command, "--dry-run") and stored(client, name) == rows
    assert effect in shell.text(*command)
    assert stored(client, name, partition_names=["right"]) == [{"id": 2, "title": "old", "vector": None}]


@pytest.mark.parametrize("text", ["Bad Gateway\n", "", "<html>\n<p>Down</p>\n"], ids=["line", "nothing", "page"])
def test_a_file_that_names_no_field_deletes_nothing(shell, client, write, name, text):
    rows = create_shelf(client, name, nullable=True)
    assert "nothing was changed" in shell.refused("import", write(text), "--sync", "--yes")
    assert stored(client, name) == rows
    assert shell("import", write("ID;Title\n"), "--sync", "--yes")["changes"]["deleted"] == 2


@pytest.mark.parametrize("key", ["id", "number"])
def test_a_repeated_import_writes_the_rows_that_differ(syncer, write, name, key):
    file = write(f"{key},text\n1,harbour\n2,orchard\n3,wolves\n")
    syncer("import", file, "--embed", "text")
    syncer.client.upsert(name, {"id": 2, "text": "stale"}, partial_update=True)
    syncer.embedded()
    report = syncer("import", file)
    assert (report["written"], report["skipped"], syncer.embedded()) == (1, 2, ["orchard"])
    assert syncer.rows(name, "id", "text") == [(1, "harbour"), (2, "orchard"), (3, "wolves")]


def test_the_last_row_of_a_key_wins_although_it_is_stored(shell, write, name):
    shell("import", write("id,text\n1,last\n"))
    shell("import", write("id,text\n1,first\n1,last\n"))
    assert shell("query", name) == [{"id": 1, "text": "last"}]


@pytest.mark.parametrize("flags", [[], ["--sync"], ["--replace", "--embed", "text"]], ids=["add", "sync", "replace"])
def test_an_import_fails_if_its_collection_is_exchanged(syncer, write, name, flags):
    syncer("import", file := write("id,text\n1,old\n"), "--embed", "text")
    syncer("import", file, "--embed", "text", "--collection", "other")

    def exchange(texts):
        if texts == ["new"]:
            syncer.client.rename_collection(name, "aside")
            syncer.client.rename_collection("other", name)

    syncer.models.refuses = exchange
    assert "during the import" in syncer.refused("import", write("id,text\n1,new\n"), *flags)
    assert syncer.rows(name, "text") == [("old",)]


def definition(client, name) -> dict:
    described = client.describe_collection(name)
    indexes = [client.describe_index(name, index) for index in client.list_indexes(name)]
    return {
        "fields": {it["name"]: it["params"] for it in described["fields"]},
        "functions": {it["name"]: it["params"] for it in described["functions"]},
        "indexes": {it["field_name"]: (it["index_type"], it.get("metric_type")) for it in indexes},
        "timezone": described["properties"].get("timezone"),
    }


def test_a_replacement_keeps_how_the_collection_answers(syncer, write, name):
    client, file = syncer.client, write("id,Short text,year\n1,the old harbours,2001\n")
    searches = ("--text", "Short text", "--analyzer", "english", "--embed", "Short text", "--model", "first")
    syncer("import", file, *searches, "--metric", "L2", "--timezone", "Asia/Tokyo")
    client.create_index(name, client.prepare_index_params("year", index_type="INVERTED"))
    syncer("models", "change", name, "--model", "second")
    syncer("models", "discard", name)
    before = definition(client, name)
    assert "lacks" not in syncer.text("import", file, "--replace")
    assert definition(client, name) == before

    syncer("import", file, "--replace", "--metric", "IP", "--embed", "Short text")
    before["indexes"]["Short_text_embedding"] = ("AUTOINDEX", "IP")
    assert definition(client, name) == before

    said = syncer.text("import", file, "--replace", "--fresh")
    assert "functions: Short_text_embedding" in said and "(IP)" in said and "timezone=Asia/Tokyo" in said
    assert definition(client, name)["indexes"].keys() == {"Short_text_bm25"}


def test_a_replacement_names_what_it_destroys_and_asks(shell, client, write, name):
    rows = create_shelf(client, name, nullable=True)
    command = ("import", write("id,title\n1,some words\n"), "--replace")
    declined = on_a_terminal(shell, "n", *command)
    assert declined.returncode == 1 and stored(client, name) == rows
    for said in (declined.stderr, shell.text(*command, "--dry-run"), shell.text(*command)):
        for loss in ("the 2 rows", "fields: vector, $meta", "partitions: left, right", "kept under another name"):
            assert loss in said

    shell("import", command[1], "--collection", tenants := f"{name}_tenants", "--namespace", "acme")
    assert "namespaces: acme" in shell.text(*command, "--collection", tenants)


def test_a_synced_table_may_change(shell, write, name):
    shell("import", write("id,title,price\n1,red lamp,10\n2,oak desk,20\n3,bed,30\n"), "--sync")
    file = write("id,title,price,In stock\n1,red lamp,,\n2,oak desk,20,4\n3,bed,30,\n")
    planned = shell("import", file, "--sync", "--dry-run")
    assert planned["changes"]["changed"] == 2 and "In_stock" not in shell("query", name)[0]
    assert "new field In_stock" in shell.text("import", file, "--sync")
    assert [(row["price"], row["In_stock"]) for row in shell("query", name)] == [(None, None), (20, 4), (30, None)]
    assert shell("import", file, "--sync")["changes"]["unchanged"] == 3

    write("id,title,price\n1,red lamp,9.5\n")
    assert "--replace" in shell.refused("import", file, "--sync")
    shell("import", file, "--replace")
    assert shell("import", write("id,title,price\n1,,\n"), "--sync")["changes"]["changed"] == 1


def test_the_metric_passes_to_other_vectors_and_not_to_texts(shell, client, write, name):
    shell("import", write('id,a\n1,"[1.5,2]"\n'), "--metric", "L2")
    shell("import", write('id,a,b\n1,some words,"[1.5,2,3]"\n'), "--replace")
    assert definition(client, name)["indexes"] == {"b": ("AUTOINDEX", "L2")}
    assert "timezone" not in shell.text("import", write("id,a\n1,some words\n"), "--replace", "--fresh")


def test_an_empty_file_deletes_no_rows(shell, write, name):
    shell("import", write("id,text\n1,some words\n"), "--sync")
    assert "it is empty" in shell.refused("import", write("", "jsonl"), "--sync", "--yes")
    assert shell("import", write("[]", "jsonl"), "--sync", "--yes")["changes"]["deleted"] == 1
