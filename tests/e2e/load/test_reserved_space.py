"""Work that does not fit on the disk is refused before it starts, and reads go on when the disk is full."""

import json

import markers
import pytest
from backups import Operator
from files import fill
from rest_rows import call, create, put, rows
from server import StartFailed, run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

SMALL_LOG = {"HOLDFAST_WAL__SEGMENT_BYTES": "65536", "HOLDFAST_WAL__RESERVE_BYTES": "1MiB"}
#: 200 rows with this text take 10 MB.
LONG = "x" * 50_000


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
        with pytest.raises(RuntimeError, match=r"does not fit: it needs 9\.\d MiB of disk space"):
            operator.run(*command)
    job = call(server, "jobs/import/create", collectionName="target", files=[["rows.json"]])
    reason = wait_until("the import fails", lambda: call(server, "jobs/import/describe", **job).get("reason"), 60)
    assert "the import does not fit" in reason
    operator.run("restore", "dropped", "books")
    assert (rows(server), rows(server, "target")) == ({1: "dropped"}, {})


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
