"""The temporary files that a crash leaves in a second bucket or among backups are deleted, because they have rows."""

import os
import time
from pathlib import Path

import pytest
from backups import Operator
from rest_rows import create, put
from second_bucket import LOCATION, wait_for_second
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]


def leave(file: Path, minutes: int) -> Path:
    """Makes a file that was last written so many minutes ago."""
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text("rows")
    written = time.time() - 60 * minutes
    os.utime(file, (written, written))
    return file


def test_a_second_bucket_loses_its_old_temporary_files(start_server, tmp_path):
    second = tmp_path / "second"
    server = start_server(env={LOCATION: str(second)})
    create(server)
    put(server, [0], "row")
    wait_for_second([server], second)
    server.kill9()
    records = next(second.glob("archive/0/*/*"))
    old = [leave(path, 70) for path in (Path(f"{records}#7"), second / "data/1/0/2.3.0/keys#1")]
    recent = leave(Path(f"{records}#8"), 50)
    server.start()
    wait_until("the old files are deleted", lambda: not any(path.exists() for path in old))
    assert recent.exists()


def test_the_deletion_of_a_backup_removes_old_temporary_files(start_server, tmp_path):
    operator = Operator(start_server(), tmp_path / "backups")
    create(operator.server)
    put(operator.server, [0], "row")
    for name in ("first", "second"):
        operator.create(name)
    copied = next(operator.folder.glob("objects/*/*"))
    old, recent = leave(Path(f"{copied}#1"), 70), leave(Path(f"{copied}#2"), 50)
    of_the_user = leave(operator.folder / "notes#1", 70)
    operator.run("backup", "delete", "first", "--from", str(operator.folder))
    assert [path.exists() for path in (old, recent, of_the_user)] == [False, True, True]
    assert "backup second is whole" in operator.run("backup", "verify", "second", "--from", str(operator.folder))
