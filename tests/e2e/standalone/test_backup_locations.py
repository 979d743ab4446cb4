"""Backups in the server's own store and at other endpoints, and what is left after a crash."""

import json
import threading
from contextlib import closing

import pytest
from backups import Operator, fingerprint
from file_lease import leased
from indexes import wait_for_indexes
from pymilvus import MilvusClient
from s3 import ACCESS_KEY, BUCKET, S3, SECRET_KEY, S3Proxy
from server import wait_until
from stored_data import ALIVE, store

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]

DAY = ("backup", "create", "nightly", "--json")


def files(folder) -> dict:
    """The objects in a folder with backups, each with its identity on disk."""
    found = [path for path in (folder / "objects").rglob("*") if len(path.name) == 64]
    return {path.name: (path.stat().st_ino, path.stat().st_size) for path in found}


def test_a_backup_goes_on_after_the_server_was_killed_and_copies_nothing_twice(start_server, tmp_path):
    operator = Operator(start_server(), tmp_path / "backups")
    with closing(MilvusClient(operator.server.uri)) as client:
        for name in ("a", "b", "c", "d"):
            client.create_collection(name, dimension=60)
            client.insert(name, [{"id": n, "vector": [n / 64, ord(name)] * 30} for n in range(1500)])
            client.flush(name)
            wait_for_indexes(client, name)
        before = fingerprint(client, "d")
        client.release_collection("a")
        released = client.describe_collection("a")["collection_id"]
    [vectors] = operator.server.data_dir.glob(f"objects/data/{released}/0/*/vector-*.arrow")
    reports = []
    making = threading.Thread(target=lambda: reports.append(operator.create("nightly")))
    with leased(vectors):
        making.start()
        wait_until("some objects are copied", lambda: len(files(operator.folder)) >= 4)
        operator.server.kill9()
    copied = files(operator.folder)
    operator.server.start()
    # The same command finds the new server, and goes on.
    making.join(120)
    report = reports[0]
    assert report["bytes_copied"] == report["bytes"] - sum(size for _, size in copied.values())
    assert copied.items() <= files(operator.folder).items()
    assert "is whole" in operator.run("backup", "verify", "nightly", "--from", str(operator.folder))
    operator.restore("collection d", "nightly", "--as", "again")
    with closing(MilvusClient(operator.server.uri)) as client:
        assert fingerprint(client, "again") == before


def test_a_backup_in_the_own_store_keeps_what_it_names(start_server):
    impatient = {"HOLDFAST_COORDINATOR__GC_GRACE": "3s", "HOLDFAST_COORDINATOR__GC_INTERVAL": "200ms"}
    server = start_server(env=impatient | {"HOLDFAST_RECOVERY__WINDOW": "0s"})
    operator = Operator(server, None)
    store(server.uri)
    objects = server.data_dir / "objects"
    with closing(MilvusClient(server.uri)) as client:
        before = fingerprint(client, "stored")
        collection = str(client.describe_collection("stored")["collection_id"])
        report = json.loads(operator.run(*DAY))
        assert report["bytes_copied"] == 0
        assert {c["name"]: c["rows"] for c in report["backups"][0]["collections"]}["stored"] == len(ALIVE)
        with pytest.raises(RuntimeError, match="there is a backup nightly"):
            operator.run(*DAY)
        client.drop_alias("stored_alias")
        client.drop_collection("stored")
        manifests = objects / "man" / collection
        wait_until("garbage is collected", lambda: [f.name for f in manifests.iterdir()] == ["dropped"], timeout=60)
        server.restart()
    with closing(MilvusClient(server.uri)) as client:
        assert "nightly" in operator.run("backup", "list")
        proven = operator.run("backup", "verify", "nightly", "--restore")
        assert f"return the {len(ALIVE) + 51} rows" in proven
        assert sorted(client.list_databases()) == ["default", "other"]
        operator.run("restore", "collection", "stored", "--from", "nightly")
        assert fingerprint(client, "stored") == before
        assert fingerprint(client, "stored_alias") == before
        operator.run("backup", "delete", "nightly")
        # The restored collection shares the files of the backup.
        assert fingerprint(client, "stored") == before
        client.drop_alias("stored_alias")
        client.drop_collection("stored")
        wait_until("its objects are deleted", lambda: not (objects / "data" / collection).exists(), timeout=60)


@pytest.fixture
def elsewhere(tmp_path):
    """An S3 server of another provider, behind a proxy that can refuse to delete."""
    server = S3(tmp_path)
    proxy = S3Proxy(server)
    try:
        yield server.start(), proxy
    finally:
        proxy.stop()
        server.stop()


def test_backups_are_copied_to_another_provider_without_the_right_to_delete(start_server, tmp_path, elsewhere):
    bucket, proxy = elsewhere
    settings = tmp_path / "holdfast.toml"
    settings.write_text(f"""
[store.backup_locations.offsite]
bucket = "{BUCKET}"
prefix = "dr"
endpoint = "{proxy.endpoint}"
""")
    keys = {"OFFSITE_AWS_ACCESS_KEY_ID": ACCESS_KEY, "OFFSITE_AWS_SECRET_ACCESS_KEY": SECRET_KEY}
    server = start_server("--config", str(settings), env=keys)
    operator = Operator(server, "offsite")
    store(server.uri)
    proxy.refuses_deletes = True
    operator.create("nightly")
    assert any(name.startswith("dr/nightly/") for name in bucket.names())
    proven = operator.run("backup", "verify", "nightly", "--from", "offsite", "--restore")
    assert "passed a test restore" in proven
    with closing(MilvusClient(server.uri)) as client:
        before = fingerprint(client, "stored")
        operator.run("restore", "collection", "stored", "--from", "offsite/nightly", "--as", "copy")
        assert fingerprint(client, "copy") == before
    with pytest.raises(RuntimeError, match="offsite"):
        operator.run("backup", "delete", "nightly", "--from", "offsite")
    proxy.refuses_deletes = False
    operator.run("backup", "delete", "nightly", "--from", "offsite")
    assert not [name for name in bucket.names() if "/objects/" in name]
    with pytest.raises(RuntimeError, match="which has offsite"):
        operator.run("backup", "list", "--from", "onsite")
