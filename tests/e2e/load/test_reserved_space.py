"""Work that does not fit on the disk is refused before it starts, and reads go on when the disk is full."""

import json
import re
from contextlib import closing

import markers
import pytest
import tenant_notes
from backups import Operator, moment
from embedding_server import models as models
from files import bytes_in, fill
from pymilvus import MilvusClient
from rest_rows import call, create, delete, noise, put, rows
from server import StartFailed, run_holdfast, wait_until
from shell import Shell

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

SMALL_LOG = {"HOLDFAST_WAL__SEGMENT_BYTES": "65536", "HOLDFAST_WAL__RESERVE_BYTES": "1MiB"}
#: 200 rows with this text take 10 MB.
LONG = noise(50_000)


def store_large_collection(server) -> None:
    create(server, "large")
    put(server, range(200), LONG, "large")
    call(server, "collections/flush", collectionName="large")


@pytest.fixture
def backup(start_server, tmp_path):
    source = start_server(name="source")
    store_large_collection(source)
    Operator(source, tmp_path / "backups").create("large")
    source.kill9()
    return tmp_path / "backups" / "large"


def test_a_restore_and_an_import_that_do_not_fit_leave_the_history(small_disk, start_server, backup, tmp_path):
    (files := tmp_path / "files").mkdir()
    (files / "rows.json").write_text(json.dumps([{"id": i, "vector": [1, 1], "by": LONG} for i in range(200)]))
    server = start_server(data_dir=small_disk / "data", env=SMALL_LOG | {"HOLDFAST_IMPORT__LOCATION": str(files)})
    operator = Operator(server, backup.parent)
    create(server)
    put(server, [1], "dropped")
    call(server, "collections/drop", collectionName="books")
    create(server, "target")
    fill(small_disk / "ballast", free=6 / 256)

    for command in (["restore", "cluster", "--from", str(backup)], ["backup", "verify", str(backup), "--restore"]):
        with pytest.raises(RuntimeError, match=r"does not fit: it needs 7\.\d MiB of disk space"):
            operator.run(*command)
    job = call(server, "jobs/import/create", collectionName="target", files=[["rows.json"]])
    reason = wait_until("the import fails", lambda: call(server, "jobs/import/describe", **job).get("reason"), 60)
    assert "the import does not fit" in reason
    operator.run("restore", "dropped", "books")
    assert (rows(server), rows(server, "target")) == ({1: "dropped"}, {})


def test_written_rows_reserve_log_archive_and_flush_beyond_the_headroom(small_disk, start_server, tmp_path):
    (files := tmp_path / "files").mkdir()
    (files / "rows.json").write_text(json.dumps([{"id": i, "vector": [1, 1], "by": LONG} for i in range(200)]))
    server = start_server(data_dir=small_disk / "data", env=SMALL_LOG | {"HOLDFAST_IMPORT__LOCATION": str(files)})
    operator = Operator(server, tmp_path / "backups")
    create(server)
    put(server, range(200), LONG)
    with closing(MilvusClient(server.uri)) as client:
        tenant_notes.create(client, "notes")
        notes = [{"id": key, "text": "old", "vector": [key, 0], "by": LONG} for key in range(200)]
        client.insert("notes", notes, namespace="acme")
        for name in ("books", "notes"):
            client.flush(name)
        wait_until("the log is trimmed", lambda: bytes_in(server.data_dir / "wal") < 4 << 20, 120)
        operator.create("one")
        then = moment()
        delete(server, range(200))
        client.delete("notes", list(range(200)), partition_name="acme")
        [undo] = re.findall("holdfast (restore rows .*)", operator.run("history", "books"))
        # The rows fit three times, but a quarter of the disk has to stay free for the history to be kept.
        fill(ballast := small_disk / "ballast", free=84 / 256)

        restores = [
            undo.split(),
            ["restore", "rows", "books", "--filter", "id >= 0", "--at", then],
            ["restore", "namespace", "notes", "acme", "--at", then],
            ["restore", "namespace", "notes", "acme", "--from", str(operator.folder / "one")],
        ]
        assert all("does not fit" in operator.run(*command, "--dry-run") for command in restores[:3])
        job = call(server, "jobs/import/create", collectionName="books", files=[["rows.json"]])
        reason = wait_until("the import fails", lambda: call(server, "jobs/import/describe", **job).get("reason"), 60)
        assert re.search(r"does not fit: it needs 28\.\d MiB", reason)
        for command in restores:
            with pytest.raises(RuntimeError, match=r"the rows does not fit: it needs 28\.\d MiB"):
                operator.run(*command)
        assert (rows(server), tenant_notes.contents(client, "notes")) == ({}, {})

        # Only what differs counts.
        operator.run("restore", "rows", "books", "--filter", "id < 5", "--at", then)
        ballast.unlink()
        operator.run(*restores[0])
        operator.run(*restores[3])
        assert rows(server) == dict.fromkeys(range(200), LONG)
        assert tenant_notes.contents(client, "notes") == {"acme": dict.fromkeys(range(200), "old")}


def test_a_direct_import_reserves_the_columns_that_its_flush_rewrites(small_disk, start_server, tmp_path):
    (files := tmp_path / "files").mkdir()
    (files / "rows.json").write_text(json.dumps([{"id": i, "vector": [1, 1], "by": LONG} for i in range(200)]))
    settings = {"HOLDFAST_IMPORT__LOCATION": str(files), "HOLDFAST_IMPORT__DIRECT_BYTES_MIN": "1"}
    server = start_server(data_dir=small_disk / "data", env=SMALL_LOG | settings)
    create(server)
    fill(small_disk / "ballast", free=15 / 256)
    job = call(server, "jobs/import/create", collectionName="books", files=[["rows.json"]])
    reason = wait_until("the import fails", lambda: call(server, "jobs/import/describe", **job).get("reason"), 60)
    assert "does not fit: it needs 19." in reason


def test_a_replay_that_does_not_fit_is_refused(small_disk, start_server):
    server = start_server(data_dir=small_disk / "data", env=SMALL_LOG | {"HOLDFAST_RECOVERY__WINDOW_MIN": "1h"})
    create(server)
    put(server, range(200), LONG)
    restore = ("restore", "collection", "books", "--as", "copy", "--at", moment())
    call(server, "collections/drop", collectionName="books")
    operator = Operator(server, None)
    operator.run("store", "trim", "--keep", "1h")
    fill(ballast := small_disk / "ballast", free=8 / 256)
    with pytest.raises(RuntimeError, match="the rows of that moment do not fit"):
        operator.run(*restore)
    ballast.unlink()
    operator.run(*restore)
    assert len(rows(server, "copy")) == 200


def test_a_bootstrap_fills_a_volume_once_it_has_room(small_disk, start_server, backup):
    (small_disk / "lost+found").mkdir()
    fill(ballast := small_disk / "lost+found" / "ballast", free=6 / 256)
    command = ["bootstrap", "--from", str(backup), "--data-dir", str(small_disk), "--if-empty"]
    assert "the backup does not fit" in run_holdfast(*command).stderr
    assert [it.name for it in small_disk.iterdir()] == ["lost+found"]
    ballast.unlink()
    assert "200 rows" in run_holdfast(*command).stdout
    assert "nothing is bootstrapped" in run_holdfast(*command).stdout

    (marker := small_disk / "UNFINISHED-BOOTSTRAP").touch()
    assert "was interrupted" in run_holdfast(*command).stderr
    with pytest.raises(StartFailed, match="is unfinished"):
        start_server(name="early", data_dir=small_disk)
    marker.unlink()
    assert len(rows(start_server(data_dir=small_disk), "large")) == 200


def test_encrypted_rows_are_read_on_a_full_disk(small_disk, start_server, tmp_path):
    server = start_server(data_dir=small_disk / "data", env=SMALL_LOG | markers.key_file(tmp_path / "root.key"))
    store_large_collection(server)
    Operator(server, None).run("store", "purge", "large")
    server.stop()
    fill(small_disk / "ballast", free=2 / 256)
    assert rows(server.start(), "large") == dict.fromkeys(range(200), LONG)


def test_imports_and_a_change_of_model_are_refused_before_they_cost_history(
    holdfast, small_disk, start_server, models, tmp_path
):
    server = start_server(
        data_dir=small_disk / "data", env=SMALL_LOG | {"HOLDFAST_MODELS__OPENAI_URL": models.url + "/v1"}
    )
    shell, admin = Shell(server), holdfast.Admin(server.uri)
    old, new = tmp_path / "notes.csv", tmp_path / "new.csv"
    for file, text in ((old, "old"), (new, "new")):
        file.write_text("id,text,more\n" + "".join(f"{key},{text} words,{LONG}\n" for key in range(200)))
    shell("import", old, "--embed", "text", "--model", "vowels")
    call(server, "collections/flush", collectionName="notes")
    create(server)
    put(server, [1], "dropped")
    call(server, "collections/drop", collectionName="books")
    wait_until("the log is trimmed", lambda: bytes_in(server.data_dir / "wal") < 4 << 20, 120)
    fill(ballast := small_disk / "ballast", free=84 / 256)

    into_notes = ["import", new, "--collection", "notes"]
    for words in (["import", new], into_notes, [*into_notes, "--sync"], [*into_notes, "--replace"]):
        assert re.search(r"the import does not fit.*it needs 28\.\d MiB", shell.refused(*words))
    with pytest.raises(holdfast.AdminError, match="does not fit"):
        admin.import_file(new)
    assert "the change of model does not fit" in shell.refused("models", "change", "notes", "--model", "digits")
    assert call(server, "collections/list") == ["notes"] and len(shell("models", "status", "notes")) == 1
    assert {row["text"] for row in shell("query", "notes", "--fields", "text")} == {"old words"}

    # Only what differs counts.
    old.write_text(old.read_text().replace("199,old", "199,one"))
    assert shell("import", old)["written"] == 1
    shell("restore", "dropped", "books")
    assert shell("import", new, "--no-reserve")["written"] == 200
    ballast.unlink()
    shell("models", "change", "notes", "--model", "digits")
