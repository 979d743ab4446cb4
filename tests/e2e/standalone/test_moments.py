"""A name at a time means the same to every command, and an incomplete history is never taken for an answer."""

import json
import shutil
from contextlib import closing

import pytest
from backups import Operator, moment
from pymilvus import DataType, Function, FunctionType, MilvusClient
from server import run_holdfast

pytestmark = [pytest.mark.process, pytest.mark.timeout(400)]

BOTH = {1: "old", 2: "old"}


@pytest.fixture
def server(start_server):
    return start_server(env={"HOLDFAST_COORDINATOR__OPEN_MOMENTS_MAX": "32"})


@pytest.fixture
def client(server):
    with closing(MilvusClient(server.uri)) as client:
        yield client


@pytest.fixture
def run(server):
    return Operator(server, None).run


def create(client, name: str, text: str = "old", **options) -> None:
    """A collection with the keys 1 and 2 in its partition `p`."""
    schema = client.create_schema(enable_dynamic_field=True).add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field("text", DataType.VARCHAR, max_length=20)
    index = client.prepare_index_params()
    index.add_index("v", index_type="FLAT", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=index, **options)
    client.create_partition(name, "p")
    client.insert(name, [{"id": key, "v": [key, 0], "text": text} for key in BOTH], partition_name="p")


def values(client, name: str, field: str = "text") -> dict:
    """The values of a field, by key."""
    rows = client.query(name, filter="id >= 0", output_fields=[field], consistency_level="Strong")
    return {row["id"]: row[field] for row in rows}


def exported(run, name: str, at: str, folder) -> dict:
    """The texts in an export, by key."""
    file = folder / f"{name}.jsonl"
    run("export", name, "--at", at, "--to", str(file))
    return {row["id"]: row["text"] for row in map(json.loads, file.read_text().splitlines())}


def drop_partition(client, name: str, partition: str = "p") -> None:
    """Releases and drops a partition."""
    client.release_partitions(name, [partition])
    client.drop_partition(name, partition)


def test_an_export_has_the_rows_and_fields_of_its_moment(client, run, tmp_path):
    client.create_database("shop")
    client.use_database("shop")
    changes = {
        "field": lambda name: client.drop_collection_field(name, "text"),
        "part": lambda name: drop_partition(client, name),
        "truncated": client.truncate_collection,
        "released": client.release_collection,
        "dropped": client.drop_collection,
    }
    for name in [*changes, "last"]:
        create(client, name, properties={"collection.ttl.seconds": 86400})
    then = moment()
    for name, change in changes.items():
        change(name)
        assert exported(run, f"shop.{name}", then, tmp_path) == BOTH, name
    for name in client.list_collections():
        client.drop_collection(name)
    client.drop_database("shop")
    assert exported(run, "shop.last", then, tmp_path) == BOTH


def test_every_command_means_the_collection_that_a_read_shows(client, run, tmp_path):
    client.create_database("other")
    client.use_database("other")
    create(client, "away", "away")
    client.use_database("default")
    for name in ("a", "b", "c", "d", "again"):
        create(client, name, name)
    client.create_alias("a", "live")
    then = moment()
    client.alter_alias("b", "live")
    for old, new in [("c", "spare"), ("d", "c"), ("spare", "d")]:
        client.rename_collection(old, new)
    client.drop_collection("again")
    create(client, "again", "later")
    client.use_database("other")
    client.rename_collection("away", "moved", target_db="default")
    client.use_database("default")

    for name, text in {"live": "b", "c": "d", "again": "again", "moved": "away"}.items():
        expected = dict.fromkeys(BOTH, text)
        assert values(client, f"{name}@{then}") == expected
        client.delete(name, ids=[1])
        run("restore", "rows", name, "--filter", "id >= 0", "--at", then)
        assert values(client, name) == expected
        client.delete(name, ids=[1])
        run("restore", "collection", name, "--at", then)
        assert values(client, name) == expected
        # The restore in place has not changed what the name means.
        assert exported(run, name, then, tmp_path) == expected
        run("branch", name, f"{name}_branch", "--at", then)
        assert values(client, f"{name}_branch") == expected
    assert (values(client, "a")[1], values(client, "d")[1]) == ("a", "c")

    create(client, "newer", "newer")
    client.alter_alias("newer", "live")
    with pytest.raises(RuntimeError, match="belonged to another collection, which is called a today"):
        run("restore", "rows", "live", "--filter", "id >= 0", "--at", then)


def test_rows_come_back_into_a_changed_collection(client, run):
    create(client, "books")
    client.add_collection_field("books", "gone", DataType.INT64, nullable=True)
    for partition in ("empty", "used"):
        client.create_partition("books", partition)
    client.insert("books", [{"id": 3, "v": [3, 0], "text": "old", "gone": 3}], partition_name="used")
    then = moment()
    client.add_collection_field("books", "year", DataType.INT64, nullable=True, default_value=1900)
    client.alter_collection_field("books", "text", {"max_length": 30})
    client.drop_collection_field("books", "gone")
    client.add_collection_field("books", "gone", DataType.BOOL, nullable=True)
    for partition in ("empty", "used"):
        drop_partition(client, "books", partition)
    client.delete("books", ids=[1])
    client.upsert("books", [{"id": 2, "v": [2, 0], "text": "wrong", "year": 2000}], partition_name="p")
    client.rename_collection("books", "titles")

    assert "field gone was dropped" in run("restore", "rows", "titles", "--filter", "id < 3", "--at", then)
    assert values(client, "titles") == BOTH
    assert values(client, "titles", "year") == {1: 1900, 2: 2000}
    client.delete("titles", ids=[1])
    with pytest.raises(RuntimeError, match="partition used are left out"):
        run("restore", "rows", "titles", "--filter", "id > 0", "--at", then)
    assert values(client, "titles") == BOTH
    client.create_partition("titles", "used")
    run("restore", "rows", "titles", "--filter", "gone == 3", "--at", then)
    assert values(client, "titles", "gone") == {1: None, 2: None, 3: None}


def test_restored_rows_get_the_outputs_of_later_functions(client, run):
    create(client, "books")
    then = moment()
    client.drop_collection("books")
    schema = client.create_schema().add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("text", DataType.VARCHAR, max_length=20, enable_analyzer=True)
    schema.add_field("terms", DataType.SPARSE_FLOAT_VECTOR)
    schema.add_function(Function("bm25", FunctionType.BM25, ["text"], ["terms"]))
    index = client.prepare_index_params()
    index.add_index("terms", index_type="SPARSE_INVERTED_INDEX", metric_type="BM25")
    client.create_collection("books", schema=schema, index_params=index, consistency_level="Strong")
    client.create_partition("books", "p")
    for _ in range(2):
        run("restore", "rows", "books", "--filter", "id == 2", "--at", then)
    assert [hit["id"] for hit in client.search("books", ["old"])[0]] == [2]


def test_no_missing_or_damaged_object_gives_a_wrong_answer(server, client, run):
    create(client, "healthy")
    create(client, "books")
    run("branch", "books", "branch")
    ids = {name: client.describe_collection(name)["collection_id"] for name in ("books", "branch")}
    then = moment()
    drop_partition(client, "books")
    client.drop_collection("branch")
    refused = set()
    for name, number in ids.items():
        for file in sorted((server.data_dir / "objects").glob(f"history/*/*.{number}")):
            intact = file.read_bytes()
            for harm in (file.unlink, lambda file=file, intact=intact: file.write_bytes(intact[:-1])):
                harm()
                done = run_holdfast("branch", name, "copy", "--at", then, "--server", server.grpc_address, timeout=120)
                if done.returncode == 0:
                    assert values(client, "copy") == BOTH, file
                    client.drop_collection("copy")
                    continue
                assert file.name in done.stderr
                refused.add((name, file.name.split(".")[1], file.exists()))
                with pytest.raises(RuntimeError, match=file.name):
                    run("history", name)
                run("history", "healthy")
                run("restore", "rows", "healthy", "--filter", "id > 0", "--at", then)
            file.write_bytes(intact)
    assert refused >= {(name, "collection", exists) for name in ids for exists in (False, True)}


def test_a_copy_with_an_older_history_says_so_and_restores_the_rest(server, client, run, start_server, tmp_path):
    objects, copy = server.data_dir / "objects", tmp_path / "copy"
    for name in ("books", "dropped", "healthy"):
        create(client, name)
    create(client, "scratch", properties={"recovery.window": "0s"})
    shutil.copytree(objects / "history", copy / "history", ignore=shutil.ignore_patterns("*#*"))
    run("branch", "books", "branch")
    then = moment()
    client.truncate_collection("branch")
    drop_partition(client, "books")
    client.drop_collection("dropped")
    client.delete("healthy", ids=[1])
    client.flush("healthy")
    server.stop()
    shutil.copytree(objects, copy, dirs_exist_ok=True, ignore=shutil.ignore_patterns("history"))

    done = run_holdfast("bootstrap", "--from", str(copy), "--data-dir", str(tmp_path / "new"), timeout=120)
    assert done.returncode == 1
    new = Operator(start_server(name="new"), None)
    with pytest.raises(RuntimeError) as partial:
        new.run("restore", "database", "default", "--at", then)
    for name in ("books", "branch", "dropped"):
        assert f"the history of collection {name} is incomplete" in done.stdout
        assert f"collection default.{name} is left out: the history is incomplete" in str(partial.value)
        with pytest.raises(RuntimeError, match=f"collection {name} is unknown.*history/"):
            new.run("restore", "collection", name, "--at", then)
    assert "collection default.scratch is left out" in str(partial.value)
    with pytest.raises(RuntimeError, match="history/"):
        new.run("restore", "dropped", "dropped")
    with pytest.raises(RuntimeError, match=r"default\.dropped is left out"):
        new.run("restore", "dropped", "--database", "default")
    with closing(MilvusClient(new.server.uri)) as later:
        assert values(later, "healthy") == BOTH
