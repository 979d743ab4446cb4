"""Branches, restores to a moment, reads of the past and snapshots."""

import json
from contextlib import closing

import pytest
from backups import Operator, definition, fingerprint, moment
from expect import COLLECTION_NOT_FOUND, PARAMETER, refused
from indexes import wait_for_indexes
from pymilvus import AnnSearchRequest, DataType, MilvusClient, RRFRanker
from rest_client import Rest
from server import run_holdfast, wait_until
from simple_collection import simple_rows
from stored_data import store


@pytest.fixture
def operator(server):
    return Operator(server, None)


@pytest.fixture
def books(client, simple):
    """A collection with 20 flushed rows and 10 in memory. Whatever begins with its name is dropped afterwards."""
    client.insert(simple, simple_rows(range(20)))
    client.flush(simple)
    client.insert(simple, simple_rows(range(20, 30)))
    yield simple
    for name in client.list_collections():
        if name.startswith(f"{simple}_"):
            client.drop_collection(name)


def numbers(client, name: str) -> dict:
    return {row["id"]: row["n"] for row in client.query(name, filter="id >= 0", output_fields=["n"])}


def make_mistakes(client, name: str) -> None:
    client.delete(name, filter="id >= 15 and id < 25")
    client.upsert(name, [{**row, "n": -1} for row in simple_rows([3, 27])])
    client.insert(name, simple_rows([100]))


BEFORE = {key: key * 10 for key in range(30)}
AFTER = {key: n for key, n in BEFORE.items() if not 15 <= key < 25} | {3: -1, 27: -1, 100: 1000}


def test_a_branch_and_its_parent_go_their_own_ways(client, operator, books):
    branch = f"{books}_test"
    assert f"is a branch of default.{books}, with 30 rows" in operator.run("branch", books, branch)
    make_mistakes(client, branch)
    client.delete(books, ids=[0])
    assert numbers(client, branch) == AFTER
    assert len(numbers(client, books)) == 29
    with pytest.raises(RuntimeError, match="already exists"):
        operator.run("branch", books, branch)
    with pytest.raises(RuntimeError, match="not found"):
        operator.run("branch", f"{books}_absent", f"{books}_other")


def test_generated_keys_and_the_time_to_live_go_on_in_a_branch(client, operator, name):
    schema = client.create_schema(auto_id=True)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
    index = client.prepare_index_params()
    index.add_index("vector", index_type="FLAT", metric_type="L2")
    ttl = {"collection.ttl.seconds": "3600"}
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong", properties=ttl)
    rows = [{"vector": [1.0, 2.0]}] * 5
    old = client.insert(name, rows)["ids"]
    branch = f"{name}_test"
    operator.run("branch", name, branch)
    try:
        assert min(client.insert(branch, rows)["ids"]) > max(old)
        assert len(client.query(branch, filter="id >= 0")) == 10
        assert ttl.items() <= client.describe_collection(branch)["properties"].items()
    finally:
        client.drop_collection(branch)


def test_a_collection_is_restored_to_a_moment_beside_and_in_place(client, operator, books):
    then = moment()
    make_mistakes(client, books)
    client.flush(books)
    operator.run("restore", "collection", books, "--at", then, "--as", f"{books}_then")
    assert numbers(client, f"{books}_then") == BEFORE
    # An undo changes only names, so another moment can be tried after it.
    for _ in range(2):
        assert "is restored, with 30 rows" in operator.run("restore", "collection", books, "--at", then)
        assert numbers(client, books) == BEFORE
        operator.run("restore", "undo", books)
        assert numbers(client, books) == AFTER


def test_a_database_is_restored_to_a_moment(client, connect, operator, new_name):
    database = new_name("db")
    client.create_database(database)
    own = connect(db_name=database)
    try:
        own.create_collection("old", dimension=4, consistency_level="Strong")
        own.insert("old", simple_rows(range(30)))
        then = moment()
        make_mistakes(own, "old")
        own.create_collection("new", dimension=4)
        report = json.loads(operator.run("restore", "database", database, "--at", then, "--json"))
        assert [restored["name"] for restored in report["restored"]] == ["old"]
        assert f"collection {database}.new was created or restored since then" in report["notes"]
        assert numbers(own, "old") == BEFORE
    finally:
        for name in own.list_collections():
            own.drop_collection(name)
        client.drop_database(database)


def test_rows_are_restored_and_later_ones_stay(client, operator, books):
    then = moment()
    make_mistakes(client, books)
    command = ("restore", "rows", books, "--filter", "id >= 20", "--at", then)
    assert "5 were deleted since, and would come back" in operator.run(*command, "--dry-run")
    assert numbers(client, books) == AFTER
    assert json.loads(operator.run(*command, "--json"))["rows"] == {"deleted": 5, "changed": 1, "unchanged": 4}
    assert numbers(client, books) == AFTER | {key: key * 10 for key in range(20, 30)}
    assert json.loads(operator.run(*command, "--json"))["rows"] == {"deleted": 0, "changed": 0, "unchanged": 10}
    with pytest.raises(RuntimeError, match="absent"):
        operator.run("restore", "rows", books, "--filter", "absent > 1", "--at", then)


def test_the_past_is_read_by_its_name_and_never_written(client, books):
    past = f"{books}@{moment()}"
    make_mistakes(client, books)
    assert client.query(past, output_fields=["count(*)"])[0]["count(*)"] == 30
    assert numbers(client, past) == BEFORE
    assert client.get(past, ids=[17], output_fields=["n"])[0]["n"] == 170
    assert client.search(past, [simple_rows([17])[0]["vector"]], limit=1)[0][0]["id"] == 17
    pages = client.query_iterator(past, batch_size=20)
    assert len(pages.next()) + len(pages.next()) == 30
    for write in (
        lambda: client.insert(past, simple_rows([7])),
        lambda: client.delete(past, ids=[7]),
        lambda: client.drop_collection(past),
    ):
        with refused(PARAMETER, "past can only be searched"):
            write()
    for when, why in [("2999-01-01T00:00:00Z", "in the future"), ("2020-01-01", "RFC 3339")]:
        with refused(PARAMETER, why):
            numbers(client, f"{books}@{when}")
    assert numbers(client, books) == AFTER


def test_a_moment_is_read_with_its_definition_whatever_has_happened_since(server, client, books):
    then, described = moment(), client.describe_collection(books)
    make_mistakes(client, books)
    client.add_collection_field(books, "more", DataType.INT64, nullable=True)
    client.truncate_collection(books)
    client.release_collection(books)
    renamed = f"{books}_renamed"
    client.rename_collection(books, renamed)
    past, listed = f"{renamed}@{then}", set(client.list_collections())

    assert client.has_collection(past)
    assert client.describe_collection(past) == described
    assert numbers(client, past) == BEFORE
    [row] = simple_rows([17])
    assert client.get(past, ids=[17], output_fields=["*"])[0].keys() == row.keys()
    assert client.search(past, [row["vector"]], limit=1)[0][0]["id"] == 17
    nearest = AnnSearchRequest([row["vector"]], "vector", {}, limit=1)
    assert client.hybrid_search(past, [nearest, nearest], RRFRanker(), limit=1)[0][0]["id"] == 17
    for pages in (client.query_iterator(past, batch_size=20), client.search_iterator(past, [row["vector"]], 20)):
        assert sorted(hit["id"] for _ in range(2) for hit in pages.next()) == list(BEFORE)
    with closing(Rest(server.uri)) as rest:
        assert rest("entities/get", collectionName=past, id=[17]) == [row]
        assert rest("entities/search", collectionName=past, data=[row["vector"]], limit=1)[0]["id"] == 17
    with refused(PARAMETER, "past can only be searched"):
        client.insert(past, [row])
    assert {name for name in client.list_collections() if name.startswith(books)} == {renamed} <= listed
    with refused(PARAMETER, "outside the recovery window"):
        numbers(client, f"{renamed}@2020-01-01T00:00:00Z")

    client.drop_collection(renamed)
    assert numbers(client, f"{books}@{then}") == BEFORE
    with refused(COLLECTION_NOT_FOUND, "not found"):
        numbers(client, past)


def test_rows_that_have_expired_since_a_moment_are_read_and_restored_without_their_ttl(client, operator, books):
    client.alter_collection_properties(books, {"collection.ttl.seconds": "3600"})
    then = moment()
    client.alter_collection_properties(books, {"collection.ttl.seconds": "1"})
    wait_until("the rows expire", lambda: not numbers(client, books))
    assert numbers(client, f"{books}@{then}") == BEFORE
    assert "--drop-ttl" in operator.run("branch", books, f"{books}_expired")
    assert numbers(client, f"{books}_expired") == {}
    for words in (("branch", books), ("restore", "collection", books, "--as")):
        copy = f"{books}_{words[0]}"
        assert "has lost its time to live" in operator.run(*words, copy, "--at", then, "--drop-ttl")
        assert numbers(client, copy) == BEFORE
        assert "collection.ttl.seconds" not in client.describe_collection(copy)["properties"]


@pytest.mark.process
class TestWithoutARecoveryWindow:
    @pytest.fixture
    def server(self, start_server):
        return start_server(env={"HOLDFAST_RECOVERY__WINDOW": "0s"})

    @pytest.fixture
    def client(self, server):
        with closing(MilvusClient(server.uri)) as client:
            yield client

    def test_a_moment_that_is_not_known_is_refused_by_name(self, client, operator, books):
        def check(when: str, why: str) -> None:
            with pytest.raises(RuntimeError, match=f"{books} can't be read as it was at .*{why}"):
                operator.run("restore", "collection", books, "--at", when)
            with refused(PARAMETER, why):
                numbers(client, f"{books}@{when}")

        check("2020-01-01T00:00:00Z", "created")
        with pytest.raises(RuntimeError, match="created"):
            operator.run("branch", books, f"{books}_test", "--at", "3 hours ago")
        with pytest.raises(RuntimeError, match="in the future"):
            operator.run("restore", "collection", books, "--at", "2999-01-01T00:00:00Z")
        client.create_partition(books, "p")
        client.release_partitions(books, "p")
        for change, why in [
            (lambda: client.drop_partition(books, "p"), "partition was dropped"),
            (lambda: client.add_collection_field(books, "more", DataType.INT64, nullable=True), "schema"),
            (lambda: client.truncate_collection(books), "truncated"),
        ]:
            then = moment()
            change()
            check(then, why)


@pytest.mark.process
def test_a_branch_shares_files_and_outlives_its_parent_and_the_metadata(start_server, tmp_path):
    env = {
        "HOLDFAST_COORDINATOR__GC_GRACE": "3s",
        "HOLDFAST_COORDINATOR__GC_INTERVAL": "200ms",
        "HOLDFAST_RECOVERY__WINDOW": "0s",
        "HOLDFAST_COORDINATOR__INDEX_ROWS_MIN": "1",
    }
    server = start_server(env=env)
    store(server.uri)
    objects = server.data_dir / "objects"
    with closing(MilvusClient(server.uri)) as client:
        client.flush("stored")
        wait_for_indexes(client, "stored")
        client.alter_collection_properties("stored", {"collection.autocompaction.enabled": "false"})
        before = fingerprint(client, "stored"), definition(client, "stored")
        Operator(server, None).run("branch", "stored", "branch")
        parent, branch = (str(client.describe_collection(name)["collection_id"]) for name in ("stored", "branch"))
        own = {path.name for path in (objects / "data" / branch).rglob("*") if path.is_file()}
        assert own == {f"ancestor.{parent}"}
        assert not (objects / "idx" / branch).exists()
        client.create_snapshot("s", "stored")
        assert "_snapshot." in Operator(server, None).run("backup", "list")
        client.drop_alias("stored_alias")
        client.drop_collection("stored")
        manifests = objects / "man" / parent
        wait_until("garbage is collected", lambda: [f.name for f in manifests.iterdir()] == ["dropped"], timeout=60)
        assert "_snapshot." not in Operator(server, None).run("backup", "list")
    server.stop()
    new = tmp_path / "new"
    done = run_holdfast("bootstrap", "--from", str(objects), "--data-dir", str(new), timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr
    with closing(MilvusClient(start_server(name="again", data_dir=new, env=env).uri)) as client:
        assert (fingerprint(client, "branch"), definition(client, "branch")) == before


def test_a_snapshot_is_restored_as_a_new_collection(client, operator, books):
    again = f"{books}_again"
    client.create_snapshot("s", books, description="before the mistakes")
    make_mistakes(client, books)
    with refused(PARAMETER, "already exists"):
        client.create_snapshot("s", books)
    assert client.list_snapshots(books) == ["s"]
    assert "s" in client.list_snapshots()
    found = client.describe_snapshot("s", books)
    assert (found.description, found.collection_name, found.partition_names) == (
        "before the mistakes",
        books,
        ["_default"],
    )
    with refused(PARAMETER, "already exists"):
        client.restore_snapshot("s", books, books)
    job = client.restore_snapshot("s", books, again)
    wait_until("it is restored", lambda: client.get_restore_snapshot_state(job).state == "RestoreSnapshotCompleted")
    assert [(it.job_id, it.snapshot_name, it.progress) for it in client.list_restore_snapshot_jobs(again)] == [
        (job, "s", 100)
    ]
    pin = client.pin_snapshot_data("s", books)
    with refused(PARAMETER, "is pinned"):
        client.drop_snapshot("s", books)
    client.unpin_snapshot_data(pin)
    client.drop_snapshot("s", books)
    with refused(PARAMETER, "snapshot not found"):
        client.describe_snapshot("s", books)
    with pytest.raises(RuntimeError, match="belong to snapshots"):
        operator.run("backup", "create", "_snapshot.7")
    client.load_collection(again)
    assert numbers(client, again) == BEFORE
