"""Backups and restores while root keys are replaced, lost or first set."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from backups import Operator
from encrypted_shop import ROWS, create_shop, keys, shop, status, wait_for_rows
from encrypted_shop import service as service
from rest_rows import call, create, put
from server import wait_until
from verdict import follow_advice

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


@pytest.fixture
def rewrapped(start_server, service, tmp_path):
    """The backup `early` needs `file/shop`, and the database has moved on to `file/next`."""
    service.add("next")
    operator = Operator(start_server(env=service.env), tmp_path / "backups")
    create_shop(operator.server, "file/shop")
    operator.create("early")
    keys(operator.server, "rewrap", "shop", "--key", "file/next")
    return operator


def test_a_backup_whose_root_key_is_gone_fails_its_test(rewrapped, service):
    assert [(it["root_key"], it["needed_by"]) for it in keys(rewrapped.server, "status")["root_keys"]] == [
        ("file/next", ["database shop"]),
        ("file/shop", [f"backup early in {rewrapped.folder}"]),
    ]
    # Another key under the same name lets the test make its database.
    service.add("shop")
    follow_advice(rewrapped.run, "unsafe", "database shop of this backup is locked")
    with pytest.raises(RuntimeError, match="on a new server, database shop of this backup is locked"):
        rewrapped.run("backup", "verify", str(rewrapped.folder / "early"), "--restore")


def test_an_earlier_backup_replaces_a_database_whose_root_key_is_lost(rewrapped, service):
    server = rewrapped.server
    (service.folder / "next").unlink()
    call(server.restart(), "collections/drop", dbName="shop", collectionName="books")
    call(server, "databases/drop", dbName="shop")
    rewrapped.restore("database shop", "early")
    with shop(server) as client:
        wait_for_rows(client, "books", ROWS)


def test_encrypting_a_database_includes_a_restore_that_is_under_way(start_server, service, tmp_path):
    operator = Operator(server := start_server(env=service.env), tmp_path / "backups")
    create(server)
    put(server, range(500), "somebody")
    rate = operator.create("plain")["backups"][0]["bytes"] // 5
    with ThreadPoolExecutor() as pool:
        restoring = pool.submit(operator.restore, "collection books", "plain", "--as", "twin", "--rate", f"{rate}B")
        wait_until("it copies", lambda: restoring.done() or "copying" in operator.run("jobs", "--json"), 60, 0.1)
        keys(server, "encrypt", "default", "--key", "file/shop")
        restoring.result()
    assert {it["data_key"] for it in status(server, "default")["usage"] if it["place"] == "collections"} == {"1"}


def test_a_dropped_database_and_an_unfinished_backup_may_need_root_keys(rewrapped):
    server = rewrapped.server
    call(server, "collections/drop", dbName="shop", collectionName="books")
    call(server, "databases/drop", dbName="shop")
    found = keys(server, "status")
    assert found["root_keys"][0]["needed_by"] == ["a dropped database in the recovery window"]
    assert found["other_root_keys_are_unused"]
    (rewrapped.folder / "running").mkdir()
    (rewrapped.folder / "running" / "begun").touch()
    assert not keys(server, "status")["other_root_keys_are_unused"]
