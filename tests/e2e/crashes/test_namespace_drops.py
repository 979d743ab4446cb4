"""The drop of a namespace is one record, whose keys the channel's owner finds."""

import json
import re
import secrets
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from backups import Operator, moment
from pymilvus import MilvusClient
from tenant_notes import contents, create, put

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]


def count(client: MilvusClient, namespace: str) -> int:
    return int(client.get_partition_stats("notes", namespace)["row_count"])


def deletes_since(operator: Operator, then: str) -> list[dict]:
    changes = map(json.loads, operator.run("changes", "notes", "--since", then).splitlines())
    return [it for it in changes if it["op"] == "delete"]


@pytest.mark.parametrize(("sharding", "is_encrypted"), [("true", False), ("false", True)])
def test_a_drop_deletes_exactly_the_live_keys_and_survives_a_crash(start_server, tmp_path, sharding, is_encrypted):
    (key := tmp_path / "root.key").write_bytes(secrets.token_bytes(32))
    key.chmod(0o600)
    server = start_server(env={"HOLDFAST_ENCRYPTION__KEY_FILE": str(key)} if is_encrypted else {})
    client, operator = MilvusClient(server.uri, dedicated=True), Operator(server, tmp_path)
    create(client, "notes", properties={"namespace.sharding.enabled": sharding})
    # Rows are deleted and replaced within a segment, by a delete log, and in memory.
    for first in (0, 10, 20):
        client.flush("notes")
        for tenant in ("acme", "acme2"):
            put(client, "notes", tenant, range(first, first + 10), "first")
            put(client, "notes", tenant, [first // 10, first + 5], "again")
            client.delete("notes", [first + 9, 6 + first // 10], partition_name=tenant)
    before, then = contents(client, "notes"), moment()
    client.release_collection("notes")
    client.drop_partition("notes", "acme")
    client.load_collection("notes")
    assert contents(client, "notes") == {"acme2": before["acme2"]}
    deletes = deletes_since(operator, then)
    assert sorted((it["namespace"], it["key"]) for it in deletes) == [("acme", key) for key in sorted(before["acme"])]

    server.kill9()
    client = MilvusClient(server.start().uri, dedicated=True)
    assert contents(client, "notes") == {"acme2": before["acme2"]}
    operator.run("restore", "namespace", "notes", "acme", "--at", then)
    assert contents(client, "notes") == before

    # No record has named the shards of a branch yet.
    operator.run("branch", "notes", "trial")
    client.drop_partition("trial", "acme2")
    client.load_collection("trial")
    assert contents(client, "trial") == {"acme": before["acme"]}


def test_a_namespace_of_many_rows_goes_at_one_moment(start_server):
    client = MilvusClient(start_server().uri, dedicated=True)
    create(client, "notes")
    rows = 110_000
    for first in range(0, rows, 10_000):
        put(client, "notes", "acme", range(first, first + 10_000), "x")
    seen = {count(client, "acme")}
    with ThreadPoolExecutor(1) as pool:
        dropping = pool.submit(client.drop_partition, "notes", "acme")
        while not dropping.done():
            seen.add(count(client, "acme"))
        dropping.result()
    assert seen | {count(client, "acme")} == {rows, 0}


def test_a_drop_takes_all_or_nothing_of_a_concurrent_insert(start_server):
    client = MilvusClient(start_server().uri, dedicated=True)
    create(client, "notes")
    stop = threading.Event()

    def insert() -> None:
        # Each insert replaces one row and adds another. The next one replaces that.
        number = 0
        while not stop.is_set():
            put(client, "notes", "acme", [number, number + 1], str(number))
            number += 1

    with ThreadPoolExecutor(1) as pool:
        inserting = pool.submit(insert)
        try:
            for _ in range(40):
                client.drop_partition("notes", "acme")
                rows = client.query("notes", "id >= 0", ["text"], namespace="acme", consistency_level="Strong")
                assert all(row["id"] == int(row["text"]) for row in rows[:-1]) and len(rows) != 1, rows
        finally:
            stop.set()
        inserting.result()


def test_keys_that_exceed_a_record_are_deleted_by_several(start_server, tmp_path):
    server = start_server(env={"HOLDFAST_STREAM_NODE__INFLIGHT_BYTES_MAX": "1MiB"})
    client, tenant = MilvusClient(server.uri, dedicated=True), "n" * 255
    create(client, "notes")
    put(client, "notes", tenant, range(5_000), "flushed")
    client.flush("notes")
    put(client, "notes", tenant, range(4_000, 9_000), "fresh")
    then = moment()
    client.drop_partition("notes", tenant)
    assert count(client, tenant) == 0
    deletes = deletes_since(Operator(server, tmp_path), then)
    assert sorted(it["key"] for it in deletes) == list(range(9_000))
    assert len({it["timestamp"] for it in deletes}) == 3


def test_a_drop_can_be_undone_but_an_earlier_delete_does_not_come_back(start_server, tmp_path):
    server = start_server()
    client, operator = MilvusClient(server.uri, dedicated=True), Operator(server, tmp_path)
    create(client, "notes")

    def undo_options() -> set[str]:
        return set(re.findall(r"--undo-delete (\w+)", operator.run("history", "notes")))

    put(client, "notes", "small", range(201), "x")
    client.delete("notes", list(range(200)), partition_name="small")
    [delete] = undo_options()
    client.drop_partition("notes", "small")
    operator.run("restore", "rows", "notes", "--undo-delete", delete)
    assert contents(client, "notes") == {}

    create(client, "others")
    put(client, "others", "large", range(200), "x")
    client.drop_partition("others", "large")
    [drop] = re.findall(r"--undo-delete (\w+)", operator.run("history", "others"))
    operator.run("restore", "rows", "others", "--undo-delete", drop)
    assert contents(client, "others") == {"large": dict.fromkeys(range(200), "x")}
