"""The log of an encrypted database reveals no row, and a locked one loses nothing and stops no neighbour."""

import json
import shutil
from contextlib import closing

import markers
import pytest
from backups import Operator, moment
from locked_database import SHORT_LOG, RootKey, change, check, create_both, park, tenant, wait_until_locked
from pymilvus import MilvusClient
from recovery import wait_for_archive
from regions import TIMEOUT
from server import run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]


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
