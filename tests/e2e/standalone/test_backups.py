"""`holdfast backup` and `holdfast restore` against a running server."""

import threading
from contextlib import closing

import pytest
from backups import Operator, definition, fingerprint
from certificates import client_settings, write_certificates
from indexes import wait_for_indexes
from pymilvus import DataType, MilvusClient
from server import run_holdfast, wait_until
from simple_collection import simple_rows
from stored_data import ALIVE, store

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]


@pytest.fixture
def operator(start_server, tmp_path):
    """An operator of a new server."""
    return Operator(start_server(), tmp_path / "backups")


def test_a_restored_collection_equals_the_original(operator):
    store(operator.server.uri)
    with closing(MilvusClient(operator.server.uri)) as client:
        before, defined = fingerprint(client, "stored"), definition(client, "stored")
        backup = operator.create("nightly")["backups"][0]
        assert {c["name"]: c["rows"] for c in backup["collections"]} == {"stored": len(ALIVE), "quick": 51}
        client.delete("stored", filter="id < 1000")
        client.drop_alias("stored_alias")

        report = operator.restore("collection stored", "nightly", "--as", "copy")
        assert report["restored"] == [{"database": "default", "name": "copy", "rows": len(ALIVE), "previous": None}]
        # No waiting: a restored collection answers at once, with its indexes.
        assert fingerprint(client, "copy") == before
        assert definition(client, "copy") == defined
        assert client.describe_collection("copy")["aliases"] == ["stored_alias"]
        assert fingerprint(client, "stored") != before

        row = client.get("copy", 5)[0]
        client.upsert("copy", [row | {"b": row["b"][0], "gen": 7}])
        assert client.get("copy", 5, output_fields=["gen"])[0]["gen"] == 7
        operator.server.restart()
    with closing(MilvusClient(operator.server.uri)) as client:
        assert client.get("copy", 5, output_fields=["gen"])[0]["gen"] == 7
        assert client.query("copy", output_fields=["count(*)"])[0]["count(*)"] == len(ALIVE)


def test_words_are_found_in_restored_texts(operator):
    schema = MilvusClient.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("text", DataType.VARCHAR, max_length=100, enable_analyzer=True, enable_match=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
    vectors = MilvusClient.prepare_index_params()
    vectors.add_index("vector", index_type="HNSW", metric_type="L2")
    with closing(MilvusClient(operator.server.uri)) as client:
        client.create_collection("texts", schema=schema, index_params=vectors, consistency_level="Strong")
        words = ["red", "green", "blue"]
        client.insert("texts", [{"id": n, "text": f"a {words[n % 3]} car", "vector": [n, 1]} for n in range(3000)])
        client.flush("texts")
        wait_for_indexes(client, "texts")
        operator.create("b")
        operator.restore("collection texts", "b", "--as", "copy")
        for name in ("texts", "copy"):
            found = client.query(name, filter="text_match(text, 'green')", output_fields=["count(*)"])
            assert found[0]["count(*)"] == 1000


def test_a_restore_in_place_can_be_undone(operator):
    store(operator.server.uri)
    with closing(MilvusClient(operator.server.uri)) as client:
        before = fingerprint(client, "stored")
        operator.create("b", "--collection", "stored")
        client.delete("stored", filter="id % 2 == 0")
        damaged = fingerprint(client, "stored")
        restored = operator.restore("collection stored", "b")["restored"][0]
        assert fingerprint(client, "stored") == before
        assert fingerprint(client, "stored_alias") == before
        assert fingerprint(client, restored["previous"]) == damaged
        assert "as before the restore" in operator.run("restore", "undo", "stored")
        assert fingerprint(client, "stored_alias") == damaged
        with pytest.raises(RuntimeError, match="was not restored in place"):
            operator.run("restore", "undo", "stored")


def test_a_database_is_restored_into_another_one(operator):
    store(operator.server.uri)
    operator.create("b")
    operator.restore("database other", "b", "--as", "again")
    with closing(MilvusClient(operator.server.uri, db_name="again")) as again:
        assert again.list_collections() == ["quick"]
        assert again.query("quick", output_fields=["count(*)"])[0]["count(*)"] == 51
    with pytest.raises(RuntimeError, match="backup b has no database elsewhere"):
        operator.restore("database elsewhere", "b")


def test_a_damaged_backup_is_named_and_changes_nothing(operator):
    store(operator.server.uri)
    operator.create("b")
    whole = ("backup", "verify", "b", "--from", str(operator.folder))
    assert "backup b is whole" in operator.run(*whole)
    objects = sorted(
        (p for p in (operator.folder / "objects").rglob("*") if p.is_file()), key=lambda p: p.stat().st_size
    )
    largest = objects[-1]
    content = bytearray(largest.read_bytes())
    content[len(content) // 2] ^= 1
    largest.write_bytes(content)
    with pytest.raises(RuntimeError, match=largest.name):
        operator.run(*whole)
    with closing(MilvusClient(operator.server.uri)) as client:
        before = fingerprint(client, "stored")
        with pytest.raises(RuntimeError, match="damaged"):
            operator.restore("database default", "b")
        assert client.list_collections() == ["stored"]
        assert fingerprint(client, "stored") == before
    # The server still has the object, so the next backup replaces the damaged copy, for all backups.
    operator.create("c")
    assert "backup b is whole" in operator.run(*whole)


def test_only_what_is_new_is_copied(operator):
    with closing(MilvusClient(operator.server.uri)) as client:
        client.create_collection("books", dimension=60)
        client.insert("books", [{"id": n, "vector": [n / 64] * 60} for n in range(3000)])
        client.flush("books")
        wait_for_indexes(client, "books")
        first = operator.create("first")
        client.insert("books", [{"id": 3000, "vector": [1.0] * 60}])
        second = operator.create("second")
    assert second["bytes_copied"] < first["bytes_copied"] / 10
    operator.run("backup", "delete", "first", "--from", str(operator.folder))
    assert "backup second is whole" in operator.run("backup", "verify", "second", "--from", str(operator.folder))
    listed = operator.run("backup", "list", "--from", str(operator.folder))
    assert "second" in listed
    assert "first" not in listed


def test_a_backup_keeps_its_objects_while_others_are_deleted(start_server, tmp_path):
    """A slow backup: meanwhile everything that it needs is replaced or dropped, and garbage is collected."""
    impatient = {"HOLDFAST_COORDINATOR__GC_GRACE": "3s", "HOLDFAST_COORDINATOR__GC_INTERVAL": "200ms"}
    server = start_server(env=impatient | {"HOLDFAST_RECOVERY__WINDOW": "0s"})
    operator = Operator(server, tmp_path / "backups")
    store(server.uri)
    with closing(MilvusClient(server.uri)) as client:
        before = fingerprint(client, "stored")
        made = threading.Thread(target=operator.create, args=("slow", "--rate", "100KB"))
        made.start()
        copied = tmp_path / "backups" / "objects"
        wait_until("the backup copies", lambda: copied.exists() and any(copied.iterdir()))
        client.drop_alias("stored_alias")
        client.drop_collection("stored")
        objects = server.data_dir / "objects" / "data"
        made.join(120)
        wait_until("the dropped collection is deleted", lambda: len(list(objects.iterdir())) <= 1, timeout=60)
        operator.restore("collection stored", "slow")
        assert fingerprint(client, "stored") == before


def test_a_backup_is_one_moment_in_all_collections(start_server, tmp_path):
    """Each round writes its number to one collection and then to the other. No backup may have it only in the second."""
    server = start_server(env={"HOLDFAST_CHANNELS": "4"})
    operator = Operator(server, tmp_path / "backups")
    stop = threading.Event()
    with closing(MilvusClient(server.uri)) as client:
        for name in ("first", "second"):
            client.create_collection(name, dimension=4, consistency_level="Strong", num_shards=2)

        def write():
            with closing(MilvusClient(server.uri)) as writer:
                number = 0
                while not stop.is_set():
                    for name in ("first", "second"):
                        writer.insert(name, [{"id": number, "vector": [1.0, 2.0, 3.0, 4.0]}])
                    number += 1

        def count(name):
            return client.query(name, output_fields=["count(*)"])[0]["count(*)"]

        writing = threading.Thread(target=write)
        writing.start()
        try:
            for name in ("a", "b", "c"):
                before = count("second")
                wait_until("rows are written", lambda before=before: count("second") > before)
                backup = operator.create(name)["backups"][0]
                rows = {c["name"]: c["rows"] for c in backup["collections"]}
                assert rows["second"] <= rows["first"] <= rows["second"] + 1
                operator.restore("collection second", name, "--as", f"copy_{name}")
                assert count(f"copy_{name}") == rows["second"]
        finally:
            stop.set()
            writing.join(30)


def test_only_administrators_make_backups_of_a_closed_server(start_server, tmp_path):
    certs, token = write_certificates(tmp_path / "certs"), tmp_path / "token"
    root, bob = "root:secret root", "bob:secret bob"
    closed = client_settings(certs) | {
        "HOLDFAST_AUTH__ENABLED": "true",
        "HOLDFAST_AUTH__ROOT_PASSWORD": root.removeprefix("root:"),
    }
    operator = Operator(start_server(env=closed), tmp_path / "backups")
    uri = operator.server.uri.replace("http:", "https:")
    with closing(MilvusClient(uri, token=root, server_pem_path=str(certs / "ca.pem"))) as client:
        client.create_user(*bob.split(":"))
    encrypted = ("--ca-file", str(certs / "ca.pem"))
    with pytest.raises(RuntimeError, match="set --ca-file if it demands TLS"):
        operator.create("b")
    with pytest.raises(RuntimeError, match="missing authorization"):
        operator.create("b", *encrypted)
    token.write_text(bob)
    with pytest.raises(RuntimeError, match="bob does not have the role admin"):
        operator.create("b", *encrypted, "--token-file", str(token))
    with pytest.raises(RuntimeError, match="bob does not have the role admin"):
        operator.run("store", "trim", "--keep", "0s", *encrypted, "--token-file", str(token))
    assert not operator.folder.exists()
    token.write_text(root)
    assert operator.create("b", *encrypted, "--token-file", str(token))["backups"][0]["name"] == "b"


def test_what_can_not_be_done_is_refused_with_a_reason(operator, tmp_path):
    with closing(MilvusClient(operator.server.uri)) as client:
        client.create_collection("books", dimension=4)
        client.insert("books", [{"id": r["id"], "vector": r["vector"]} for r in simple_rows(range(3))])
    (tmp_path / "full").mkdir()
    (tmp_path / "full" / "thesis.txt").write_text("important")
    inside = operator.server.data_dir / "backups"
    for place, why in [("backups", "full path"), (inside, "own data"), (tmp_path / "full", "thesis.txt")]:
        with pytest.raises(RuntimeError, match=why):
            operator.run("backup", "create", "b", "--to", str(place))
    with pytest.raises(RuntimeError, match="collection not found"):
        operator.create("b", "--collection", "missing")
    operator.create("b", "--collection", "books")
    with pytest.raises(RuntimeError, match="there is a backup b"):
        operator.create("b")
    with pytest.raises(RuntimeError, match="backup b has no collection missing"):
        operator.restore("collection missing", "b")
    with pytest.raises(RuntimeError, match="there is no backup c"):
        operator.restore("collection books", "c")
    done = run_holdfast("bootstrap", "--from", str(operator.folder / "b"), "--data-dir", str(tmp_path / "full"))
    assert "is not empty" in done.stderr
