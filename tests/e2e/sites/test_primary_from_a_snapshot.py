"""A primary goes back to a snapshot of its disk while its standby site is away, and uses positions and names again."""

import shutil

import pytest
from regions import TIMEOUT, run_regions
from rest_rows import call, create, delete, put, rows
from second_bucket import LOCATION, bootstrap, wait_for_second
from server import Server, wait_until
from verdict import verdict

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]

# The scrub would repair the files, as long as the primary is there.
ENV = {
    "HOLDFAST_WAL__SEGMENT_BYTES": "65536",
    "HOLDFAST_SCRUB__INTERVAL": "0s",
    "HOLDFAST_SCRUB__QUICK_INTERVAL": "0s",
    "HOLDFAST_REGION__PEER_TIMEOUT": "20s",
}


@pytest.fixture
def sites(tmp_path, _servers):
    with run_regions(tmp_path, _servers, env=ENV) as regions:
        create(regions.east)
        create(regions.east, "filler")
        regions.add_standby()
        yield regions.sites


def take_snapshot(site, folder) -> None:
    site.stop()
    shutil.copytree(site.data_dir, folder)
    site.start(TIMEOUT)


def go_back(site, folder) -> None:
    site.kill9()
    shutil.rmtree(site.data_dir)
    shutil.copytree(folder, site.data_dir)
    site.start(TIMEOUT)


def trim(site) -> None:
    """Makes a primary lose all the records that it has so far."""
    for key in range(8):
        put(site, [key], "x" * 30_000, "filler")
    for name in ("books", "filler"):
        call(site, "collections/flush", collectionName=name)
    site.operate("store", "trim", "--keep", "0s")
    site.stop()
    # The log deletes its flushed files only after a while.
    for file in sorted(site.data_dir.glob("wal/channel-0/*.wal"))[:-1]:
        file.unlink()
    site.start(TIMEOUT)


def seedings(site) -> int:
    return site.log.read_text().count("::seed: seeded ")


@pytest.mark.parametrize("both_trim", [False, True])
def test_a_standby_keeps_the_lost_writes_although_the_primary_has_trimmed_their_positions(sites, tmp_path, both_trim):
    east, west = sites
    put(east, [1, 4, 5], "shared")
    take_snapshot(east, tmp_path / "snapshot")
    put(east, [2, 4], "old")
    assert rows(west) == {1: "shared", 2: "old", 4: "old", 5: "shared"}
    west.stop()
    go_back(east, tmp_path / "snapshot")
    put(east, [3], "new")
    delete(east, [5])
    trim(east)

    west.start(TIMEOUT)
    wait_until(
        "it refuses to follow, or is seeded",
        lambda: "the primary lacks" in west.state().get("problem", "") or seedings(west) > 1,
        TIMEOUT,
    )
    assert seedings(west) == 1
    assert "the primary went back to record" in west.operate("region", "status")
    assert any("the primary lacks" in it["problem"] for it in verdict(east.operate)["concerns"])
    east.stop()
    east.start(TIMEOUT)
    with pytest.raises(RuntimeError, match="the primary lacks"):
        west.region("switchover")

    east.stop()
    west.region("failover", "--assume-dead")
    if both_trim:
        # No log tells any more that row 2 is not one that east has deleted.
        trim(west)
    east.start(TIMEOUT).wait_for("standby")
    west.region("salvage", "apply", *(["--allow-deleted"] if both_trim else []))
    assert rows(east) == {1: "shared", 2: "old", 3: "new", 4: "old"}


def test_restarts_of_the_primary_keep_no_standby_from_being_seeded_again(sites):
    east, west = sites
    for key in (1, 2):
        east.kill9()
        put(east.start(TIMEOUT), [key], "followed")
        assert key in rows(west)
        west.stop()
        east.kill9()
        put(east.start(TIMEOUT), [10 + key], "missed")
        trim(east)
        west.start(TIMEOUT)
        wait_until("it is seeded again", lambda key=key: seedings(west) == 1 + key, TIMEOUT)
        west.wait_for("standby")
        assert rows(west) == rows(east)


def test_a_seeding_replaces_the_files_of_the_abandoned_history_in_both_buckets(sites, tmp_path):
    (east, west), second = sites, tmp_path / "second"
    take_snapshot(east, tmp_path / "snapshot")
    put(east, [1], "old")
    call(east, "collections/flush", collectionName="books")
    wait_until("the standby has the files", lambda: list(west.data_dir.glob("objects/man/*/0/*")), TIMEOUT)
    west.stop()
    east.env[LOCATION] = str(second)
    go_back(east, tmp_path / "snapshot")
    put(east, [2], "new")
    call(east, "collections/flush", collectionName="books")
    wait_until("the second bucket has the files", lambda: list(second.glob("man/*/0/*")), TIMEOUT)
    wait_for_second([east], second)

    def files(store):
        return {path.relative_to(store): path.read_bytes() for path in store.glob("data/**/*") if path.is_file()}

    ours, theirs = files(second), files(west.data_dir / "objects")
    assert any(len(ours[name]) == len(theirs[name]) and ours[name] != theirs[name] for name in ours.keys() & theirs)

    west.start(TIMEOUT).region("failover", "--assume-dead")
    east.wait_for("standby")
    west.kill9()
    east.region("failover", "--assume-dead")
    wait_for_second([east], second)
    assert rows(east) == {1: "old"}
    east.stop()
    for store in (east.data_dir / "objects", second):
        assert theirs.items() <= files(store).items(), store
    done = bootstrap(second, tmp_path / "recovered")
    assert done.returncode == 0, done.stderr + done.stdout
    recovered = Server(tmp_path / "recovered", tmp_path / "recovered.log").start(TIMEOUT)
    try:
        assert rows(recovered) == {1: "old"}
    finally:
        recovered.stop()
