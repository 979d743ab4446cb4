"""A primary goes back to a snapshot of its disk, and gives other files the names that its standby site knows."""

import shutil

import pytest
from regions import TIMEOUT, run_regions
from rest_rows import call, create, put, rows
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]


def test_a_seeding_replaces_the_files_of_the_abandoned_history(tmp_path, _servers):
    # The scrub would repair the files, as long as the primary is there.
    env = {
        "HOLDFAST_WAL__SEGMENT_BYTES": "65536",
        "HOLDFAST_SCRUB__INTERVAL": "0s",
        "HOLDFAST_SCRUB__QUICK_INTERVAL": "0s",
    }
    with run_regions(tmp_path, _servers, env=env) as regions:
        east, west = regions.sites
        create(east)
        create(east, "filler")
        regions.add_standby()
        east.stop()
        shutil.copytree(east.data_dir, tmp_path / "snapshot")
        put(east.start(TIMEOUT), [1], "old")
        call(east, "collections/flush", collectionName="books")
        wait_until("the standby has the files", lambda: list(west.data_dir.glob("objects/man/*/0/*")), TIMEOUT)
        west.stop()
        east.kill9()
        shutil.rmtree(east.data_dir)
        shutil.copytree(tmp_path / "snapshot", east.data_dir)

        put(east.start(TIMEOUT), [2], "new")
        call(east, "collections/flush", collectionName="books")
        for key in range(8):
            put(east, [key], "x" * 30_000, "filler")
        call(east, "collections/flush", collectionName="filler")
        east.operate("store", "trim", "--keep", "0s")
        east.stop()
        # The log deletes its flushed files only after a while.
        for file in sorted(east.data_dir.glob("wal/channel-0/*.wal"))[:-1]:
            file.unlink()
        east.start(TIMEOUT)
        west.start(TIMEOUT).wait_for("standby")
        east.kill9()
        west.region("failover", "--assume-dead")
        assert " 0 damaged" in west.operate("store", "scrub", "--local")
        assert rows(west) == {2: "new"}
