"""The log of an encrypted database reveals no row, and a locked one loses nothing and stops no neighbour."""

import json
import os
import shutil
from contextlib import closing

import markers
import pytest
from backups import Operator, moment
from cluster import ALL_ROLES, run_cluster, share_folder
from pymilvus import MilvusClient, MilvusException
from recovery import wait_for_archive
from regions import TIMEOUT, run_regions
from server import run_holdfast, wait_until
from test_failover import Refused, call, create, put, rows, succeeds

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]

SECRETS = {"dbName": "vault", "collectionName": "secrets"}
#: A megabyte of other records flushes or parks a shard.
SHORT_LOG = {
    "HOLDFAST_CHANNELS": "1",
    "HOLDFAST_STREAM_NODE__REPLAY_BYTES_MAX": str(1 << 20),
    "HOLDFAST_STREAM_NODE__LINGER": "200ms",
    "HOLDFAST_STREAM_NODE__MAINTENANCE_INTERVAL": "100ms",
}


class RootKey:
    """The root key `file/tenant`."""

    def __init__(self, folder, secret=None):
        folder.mkdir()
        self.path, self.secret = folder / "tenant", secret or os.urandom(32)
        self.env = {"HOLDFAST_ENCRYPTION__KEY_DIR": str(folder), "HOLDFAST_ENCRYPTION__CHECK_INTERVAL": "200ms"}
        self.grant()

    def grant(self):
        new = self.path.with_name("new")
        new.touch(0o600)
        new.write_bytes(self.secret)
        new.rename(self.path)

    def revoke(self):
        self.path.unlink()


def tenant(server):
    return closing(MilvusClient(server.uri, db_name="vault", dedicated=True))


def create_both(server) -> None:
    """Creates a plain collection, and an encrypted one with the flushed rows 0 to 19 in two shards."""
    create(server)
    call(server, "databases/create", dbName="vault", properties={"cipher.enabled": "true", "cipher.key": "file/tenant"})
    with tenant(server) as client:
        markers.create(client, "secrets", num_shards=2)
        client.insert("secrets", markers.rows(range(20)))
        client.flush("secrets")


def change(server) -> None:
    """Leaves the rows 5 to 29, with deletes and replacements of flushed rows that only the log has."""
    with tenant(server) as client:
        client.upsert("secrets", markers.rows(range(15, 30)))
        client.delete("secrets", ids=[markers.key(n) for n in range(5)])


def read(server):
    return call(server, "entities/query", **SECRETS, filter='id != ""', consistencyLevel="Strong")


def wait_until_locked(server) -> None:
    def is_locked():
        try:
            read(server)
        except Refused as refusal:
            return "locked" in str(refusal)
        return False

    wait_until("the database is locked", is_locked, TIMEOUT)


def check(server, numbers, name="secrets") -> None:
    """Waits until the database is unlocked. Its first answer must be the right one."""

    def is_answered():
        try:
            with tenant(server) as client:
                markers.check(client, name, numbers)
        except MilvusException as error:
            print(error)
            return False
        return True

    wait_until("the database is unlocked", is_answered, TIMEOUT, interval=0.2)


def park(server, servers) -> None:
    """Writes to the neighbour until both shards are parked."""
    wait_until("the neighbour is written", lambda: succeeds(lambda: put(server, range(40), "x" * 60_000)), TIMEOUT)
    logs = [it.log for it in servers]
    wait_until("both are parked", lambda: sum(it.read_text().count("parked the records") for it in logs) >= 2, TIMEOUT)
    query = {"collectionName": "books", "filter": "id >= 0", "outputFields": ["id"], "consistencyLevel": "Strong"}
    wait_until("the neighbour is read", lambda: succeeds(lambda: call(server, "entities/query", **query)), TIMEOUT)
    assert len(call(server, "entities/query", **query)) == 40


def test_a_locked_database_leaves_the_log_and_loses_nothing(tmp_path, start_server):
    key = RootKey(tmp_path / "keys")
    env = key.env | SHORT_LOG | {"HOLDFAST_WAL__SEGMENT_BYTES": "65536"}
    server = start_server(env=env)
    operator = Operator(server, None)
    create_both(server)
    began = moment()
    change(server)
    server.kill9()
    logged = min(server.data_dir.rglob("*.wal"))
    assert not markers.leaks(tmp_path)

    key.revoke()
    wait_until_locked(server.start(TIMEOUT))
    park(server, [server])
    assert operator.run("changes", "books", "--since", began).count('"insert"') == 40
    # The log is kept for requests that may be repeated, unless it is asked for.
    operator.run("store", "purge", "books")
    wait_until("the log is trimmed", lambda: not logged.exists(), TIMEOUT)
    wait_for_archive(server)
    server.kill9()
    shutil.copytree(server.data_dir / "objects", tmp_path / "copy")

    history = server.data_dir / "objects" / "history"
    bases = set(history.glob("*/*.base"))
    wait_until_locked(server.start(TIMEOUT))
    wait_until("a base has the parked records", lambda: set(history.glob("*/*.base")) - bases, TIMEOUT)
    with closing(MilvusClient(server.uri, dedicated=True)) as client:
        while_locked = moment(client)
    key.grant()
    check(server, range(5, 30))
    [event] = [
        it
        for it in json.loads(operator.run("history", "vault.secrets", "--json"))["history"]["events"]
        if it["delete_id"]
    ]
    operator.run("restore", "rows", "vault.secrets", "--undo-delete", event["delete_id"])
    check(server, range(30))
    assert markers.key(29) in operator.run("changes", "vault.secrets", "--since", began)
    # After a truncation, only a replay from a base with parked records has that moment.
    with tenant(server) as client:
        client.truncate_collection("secrets")
    check(server, range(5, 30), f"secrets@{while_locked}")
    server.kill9()

    words = ("--from", str(tmp_path / "copy"), "--data-dir", str(tmp_path / "new"), "--assume-dead")
    done = run_holdfast("bootstrap", *words, env=env, timeout=TIMEOUT)
    assert done.returncode == 0, done.stderr
    check(start_server(name="new", env=env), range(5, 30))
    assert not markers.leaks(tmp_path)


def test_a_lock_frees_the_rows_and_keeps_idempotency_keys(tmp_path, start_server):
    key = RootKey(tmp_path / "keys")
    server = start_server(env=key.env | SHORT_LOG)
    create_both(server)

    def insert_once():
        with tenant(server) as client:
            return list(client.insert("numbered", [{"vector": [1, 2]}], client_request_id="idempotency-key:a")["ids"])

    with tenant(server) as client:
        client.create_collection("numbered", dimension=2, auto_id=True)
    generated = insert_once()
    change(server)
    key.revoke()
    no_rows = 'holdfast_runtime_memory_bytes{kind="growing"} 0\n'
    wait_until("no row is in memory", lambda: no_rows in server.get("/metrics")[1], TIMEOUT)
    key.grant()
    check(server, range(5, 30))
    server.kill9()
    key.revoke()
    wait_until_locked(server.start(TIMEOUT))
    key.grant()
    check(server, range(5, 30))
    assert insert_once() == generated


@pytest.mark.slow
def test_a_node_takes_over_a_channel_with_a_locked_database(tmp_path, request):
    key = RootKey(tmp_path / "keys")

    def prepare(cluster):
        share_folder(cluster)
        for node in cluster.nodes:
            node.env |= key.env | SHORT_LOG

    with run_cluster(tmp_path, ALL_ROLES, request.getfixturevalue("_servers"), prepare, patient=False) as cluster:
        cluster.settle_channels()
        owner = cluster.owner()
        others = [node for node in cluster.nodes if node is not owner]
        create_both(others[0])
        change(others[0])
        check(others[1], range(5, 30))
        key.revoke()
        for node in others:
            wait_until_locked(node)
        owner.kill9()
        park(others[0], others)
        key.grant()
        for node in others:
            check(node, range(5, 30))
        assert not markers.leaks(tmp_path)


def test_a_standby_without_the_key_takes_over_and_a_salvage_stays_encrypted(tmp_path, tmp_path_factory, request):
    keys = {"east": RootKey(tmp_path / "east-keys")}
    keys["west"] = RootKey(tmp_path / "west-keys", keys["east"].secret)
    keys["west"].revoke()
    files = tmp_path_factory.mktemp("imports")
    env = {
        "HOLDFAST_REGION__PEER_TIMEOUT": "20s",
        "HOLDFAST_IMPORT__LOCATION": str(files),
        "HOLDFAST_IMPORT__DIRECT_BYTES_MIN": "1",
    }

    def import_rows(site, numbers):
        (files / "rows.json").write_text(json.dumps(markers.rows(numbers)))
        job = {"dbName": "vault"} | call(site, "jobs/import/create", **SECRETS, files=[["rows.json"]])
        wait_until("it is imported", lambda: call(site, "jobs/import/describe", **job)["state"] == "Completed", TIMEOUT)

    with run_regions(
        tmp_path, request.getfixturevalue("_servers"), env=env, prepare=lambda it: it.env.update(keys[it.name].env)
    ) as regions:
        east, west = regions.sites
        regions.add_standby()
        create_both(east)
        import_rows(east, range(30, 40))
        change(east)
        put(east, [1], "plain")
        assert rows(west) == {1: "plain"}
        wait_until_locked(west)
        west.kill9()

        # The standby never hears of this key.
        east.operate("keys", "rotate", "vault")
        import_rows(east, range(40, 50))
        with tenant(east) as client:
            client.insert("secrets", markers.rows([50]))
        assert "imported as segments" in east.log.read_text()
        east.kill9()
        west.start(TIMEOUT).region("failover", "--assume-dead")
        put(west, [2], "plain")
        wait_until_locked(west)
        keys["west"].grant()
        check(west, range(5, 40))

        east.start(TIMEOUT).wait_for("standby")
        assert list(east.data_dir.glob("objects/salvage/*/records-*"))
        west.operate("region", "salvage", "apply")
        for site in regions.sites:
            check(site, range(5, 51))
        assert not markers.leaks(tmp_path)
