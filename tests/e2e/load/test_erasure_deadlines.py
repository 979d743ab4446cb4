"""Erasure rewrites what has changed, keeps the deadlines that were promised, and can be had at once."""

import json
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from subprocess import CompletedProcess

import pytest
from erasure import cost, days_of_new_collection
from files import bytes_in, files_with
from format_level import finish
from pymilvus import MilvusClient, MilvusException
from released import unpack
from rest_rows import call, create, delete, put, rows
from server import Server, run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

Start = Callable[..., Server]
#: A day passes in a second, and segments of 64 KiB are large.
QUICK = {
    "HOLDFAST_COORDINATOR__ERASE_AFTER": "1s",
    "HOLDFAST_COORDINATOR__ERASE_FEW_AFTER": "1day",
    "HOLDFAST_COORDINATOR__DEAD_ROWS_RETENTION": "1s",
    "HOLDFAST_COORDINATOR__SCHEDULING_INTERVAL": "200ms",
    "HOLDFAST_COORDINATOR__SEGMENT_BYTES": "1MiB",
}


def command(server: Server, *words: str) -> CompletedProcess[str]:
    return run_holdfast(*words, "--server", server.grpc_address, timeout=300)


def flushed_segments(client: MilvusClient) -> set[int]:
    client.flush("books")
    return {segment.segment_id for segment in client.list_persistent_segments("books")}


def test_a_few_deleted_rows_wait_unless_the_collection_has_its_own_deadline(
    start_server: Start, tmp_path: Path
) -> None:
    server = start_server(env=QUICK)

    def backup(name: str) -> int:
        assert command(server, "backup", "create", str(tmp_path / "backups" / name)).returncode == 0
        return bytes_in(tmp_path / "backups")

    with closing(MilvusClient(server.uri)) as client:
        client.create_collection("books", dimension=256)
        client.insert("books", [{"id": n, "vector": [n + 1.0] * 256} for n in range(1_000)])
        [large] = flushed_segments(client)
        client.insert("books", [{"id": n, "vector": [1.0] * 256} for n in (-1, -2, -3, -4, -5, -6)])
        [small] = flushed_segments(client) - {large}
        full = backup("first")
        assert cost(server, "books")["bytes_per_day"] == 0

        client.delete("books", ids=[-1, 7])
        wait_until("the small segment is rewritten", lambda: small not in flushed_segments(client))
        assert backup("second") - full < full / 20
        assert large in flushed_segments(client)
        assert cost(server, "books")["bytes_per_day"] == pytest.approx(full, rel=0.1)
        assert "deadline 1s, or 1day for a few rows" in command(server, "ctl", "check").stdout

        with pytest.raises(MilvusException, match="a duration from 1s"):
            client.alter_collection_properties("books", {"collection.erase_after": "0s"})
        client.alter_collection_properties("books", {"collection.erase_after": "2s"})
        wait_until("the large segment is rewritten", lambda: large not in flushed_segments(client))


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_a_bootstrap_keeps_the_deadline_of_its_store(start_server: Start, tmp_path: Path, is_upgraded: bool) -> None:
    if is_upgraded:
        unpack("standalone-f709db80", tmp_path / "own")
    server = start_server()
    if is_upgraded:
        assert finish(server).returncode == 0
    days = 1 if is_upgraded else 30
    assert days_of_new_collection(server, "before") == days
    before = cost(server, "before")["few_after_seconds"]
    assert command(server, "backup", "create", str(tmp_path / "backups" / "all")).returncode == 0
    server.stop()

    for source in (tmp_path / "backups" / "all", server.data_dir / "objects"):
        done = run_holdfast("bootstrap", "--from", str(source), "--data-dir", str(tmp_path / source.name), timeout=120)
        assert done.returncode == 0, done.stderr
        successor = start_server(name=source.name)
        assert cost(successor, "before")["few_after_seconds"] == before
        assert days_of_new_collection(successor, "after") == days
        successor.stop()


def test_the_command_succeeds_only_when_no_object_has_a_deleted_row(start_server: Start) -> None:
    server = start_server()
    objects = server.data_dir / "objects"
    create(server)
    with closing(MilvusClient(server.uri)) as client:
        client.alter_collection_properties("books", {"collection.autocompaction.enabled": "false"})
        put(server, range(10), "untouched")
        [untouched] = flushed_segments(client)
        put(server, range(10, 20), "kept")
        put(server, [20, 21], "SECRET")
        call(server, "collections/flush", collectionName="books")
        client.create_snapshot("early", "books")
        # The command has to flush these changes itself.
        put(server, [22], "SECRET")
        put(server, [20], "replaced")
        delete(server, [21, 22])
        expected = rows(server)

        rewritten = command(server, "store", "erase", "books", "--keep-history", "--json")
        assert json.loads(rewritten.stdout)["segments"] == 2, rewritten.stderr
        assert untouched in flushed_segments(client)
        refused = command(server, "store", "erase", "books")
        assert refused.returncode == 1 and "snapshots" in refused.stderr, refused
        assert files_with(objects, b"SECRET")

        client.drop_snapshot("early", "books")
        done = command(server, "store", "erase", "books")
        assert done.returncode == 0, done.stderr
        assert not files_with(objects, b"SECRET")
        assert rows(server) == expected
    assert command(server, "store", "erase", "unknown").returncode == 1
