"""Several primaries, the comparison of sites, and the change stream across changes of the primary."""

from __future__ import annotations

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from backups import moment
from change_stream import Copy
from fake_clock import FakeClock
from files import files_matching
from homes import create, keys, put, roles
from link import Link
from regions import TIMEOUT, run_regions
from rest_rows import Refused, call, succeeds
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]


@contextmanager
def writing(sites, databases):
    """Writes to each database at each site in turn. Yields the keys that were acknowledged; none may fail."""
    acknowledged, errors, stop = [], [], threading.Event()

    def write():
        while not stop.wait(0.02) and not errors:
            key = 1_000 + len(acknowledged)
            try:
                for database in databases:
                    put(sites[key % len(sites)], database, [key])
                acknowledged.append(key)
            except Refused as error:
                errors.append(error)

    thread = threading.Thread(target=write)
    thread.start()
    try:
        wait_until("writes have begun", lambda: errors or len(acknowledged) >= 2, TIMEOUT)
        yield acknowledged
    finally:
        stop.set()
        thread.join()
    assert errors == []


@pytest.fixture
def regions(tmp_path, _servers):
    """A pair with the collection `books`. No call between its sites times out, however busy the machine is."""
    files = tmp_path / "files"
    files.mkdir()
    (files / "rows.json").write_text(json.dumps([{"id": 500, "vector": [1, 1]}]))
    env = {"HOLDFAST_REGION__PEER_TIMEOUT": "20s", "HOLDFAST_IMPORT__LOCATION": str(files)}
    with run_regions(tmp_path, _servers, Link(round_trip=0.01), env) as running:
        create(running.east, "default")
        running.add_standby()
        yield running


def test_each_database_is_written_at_its_home_and_read_everywhere_and_its_home_moves(regions):
    east, west = regions.sites
    for database in ["eu", "full"]:
        call(east, "databases/create", dbName=database)
    create(east, "full")
    for database, problem in [("full", "has collections"), ("default", "switchover"), ("none", "not found")]:
        with pytest.raises(RuntimeError, match=problem):
            west.region("move", database)
    assert west.region("move", "eu")["primary"] == "west"
    assert roles(east) == {"default": "primary", "eu": "standby"}
    assert roles(west) == {"default": "standby", "eu": "primary"}

    create(east, "eu")
    put(west, "default", [1])
    west.operate("branch", "books", "eu.copied")
    with pytest.raises(Refused, match="different home regions"):
        call(east, "collections/rename", collectionName="books", newDbName="eu", newCollectionName="moved")
    job = call(east, "jobs/import/create", dbName="eu", collectionName="copied", files=[["rows.json"]])
    wait_until("the home has run the import", lambda: keys(east, "eu", "copied") == [1, 500], TIMEOUT, interval=0.1)
    assert job["jobId"]

    with writing(regions.sites, ["default", "eu"]) as acknowledged:
        for site in (east, west):
            call(site, "collections/flush", dbName="eu", collectionName="books")
            assert site.region("move", "eu")["primary"] == site.name
        verified = east.region("verify")
    assert (verified["collections"], verified["differences"]) == (4, [])
    for site in regions.sites:
        assert (keys(site, "default"), keys(site, "eu")) == ([1, *acknowledged], acknowledged)

    # Each site goes on without the other, which then gets what it has missed.
    east.kill9()
    put(west, "eu", [2])
    call(west, "collections/drop", dbName="eu", collectionName="copied")
    west.kill9()
    east.start(TIMEOUT)
    put(east, "default", [3])
    create(east, "default", "later")
    west.start(TIMEOUT)
    assert (keys(east, "eu")[0], keys(west, "default")[:2]) == (2, [1, 3])
    assert west.region("verify")["collections"] == 4

    # A failover of one group, and the failback, leave the other as it is.
    east.kill9()
    put(west, "eu", [4])
    west.kill9()
    east.start(TIMEOUT)
    east.region("failover", "--assume-dead", "--group", "eu")
    put(east, "eu", [5])
    west.start(TIMEOUT)
    wait_until("west follows", lambda: roles(west) == {"default": "standby", "eu": "standby"}, TIMEOUT, interval=0.1)
    assert keys(west, "eu")[:2] == [2, 5]
    assert east.region("salvage", "apply")[0]["rows"] == 1
    west.region("move", "eu")

    call(east, "collections/drop", dbName="eu", collectionName="books")
    call(east, "databases/drop", dbName="eu")
    call(east, "databases/create", dbName="eu")
    create(east, "eu")
    put(east, "eu", [6])
    east.kill9()
    put(west, "eu", [7])
    assert keys(west, "eu") == [6, 7]

    # Each site takes the group of the other, so each has to be seeded from the other.
    west.region("failover", "--assume-dead")
    west.kill9()
    east.start(TIMEOUT).region("failover", "--assume-dead", "--group", "eu")
    west.start(TIMEOUT)
    swapped = [{"default": "standby", "eu": "primary"}, {"default": "primary", "eu": "standby"}]
    wait_until("both follow", lambda: [roles(east), roles(west)] == swapped, 2 * TIMEOUT, interval=0.1)


@pytest.mark.parametrize("has_heard", [False, True])
def test_a_failover_in_the_middle_of_a_first_move_hides_nothing(regions, has_heard):
    east, west = regions.sites
    call(west, "databases/create", dbName="eu")
    # Each step of the move takes long enough to be seen.
    regions.link.round_trip = 2
    with ThreadPoolExecutor(1) as pool:
        pool.submit(east.ask, "/region/move", {"database": "eu"})
        wait_until("the group is stored", lambda: "eu" in roles(west if has_heard else east), TIMEOUT, 0.02)
        west.kill9()
        east.kill9()
    regions.link.round_trip = 0.01
    west.start(TIMEOUT)
    groups = roles(west)
    for group in groups:
        west.region("failover", "--assume-dead", "--group", group)
    wait_until("the database takes a collection", lambda: succeeds(lambda: create(west, "eu")), TIMEOUT)
    put(west, "eu", [1, 2])

    east.start(TIMEOUT)
    wait_until("east follows", lambda: roles(east) == dict.fromkeys(groups, "standby"), TIMEOUT, interval=0.1)
    assert roles(west) == dict.fromkeys(groups, "primary")
    # The next group may get the same channel.
    call(west, "databases/create", dbName="us")
    east.region("move", "us")
    create(east, "us")
    put(east, "us", [3])
    for site in regions.sites:
        assert (keys(site, "eu"), keys(site, "us")) == ([1, 2], [3])
    assert west.region("verify")["differences"] == []


def test_a_cursor_survives_a_switchover_but_not_a_lost_tail_and_verify_names_damage(regions):
    east, west = regions.sites
    copy, before = Copy("books"), moment()
    # Its history lacks the creation of the collection, which that of the primary has.
    copy.read(west)
    assert copy.read(east) == []
    # The standby gets this change together with a later one, and so with another timestamp.
    west.kill9()
    call(east, "partitions/create", collectionName="books", partitionName="missed")
    assert len(copy.read(east)) == 1
    call(east, "databases/create", dbName="later")
    west.start(TIMEOUT).wait_for("standby")
    put(east, "default", [1])
    call(east, "partitions/create", collectionName="books", partitionName="new")
    call(east, "collections/flush", collectionName="books")
    east.operate("branch", "books", "twig")
    west.region("switchover")
    put(west, "default", [2])
    changes = copy.read(west)
    assert [change.get("key") or change["definition"]["differences"] for change in changes] == [
        1,
        ["partition new added"],
        2,
    ]
    with pytest.raises(RuntimeError, match="restored or branched"):
        Copy("twig").read(west, "--since", before)
    put(west, "default", [3])
    assert [change["key"] for change in copy.read(east)] == [3]

    assert east.region("verify")["rows"] == 4
    create(west, "default", "quiet")
    # A reader from before the lost write, and two that begin after it.
    quiet, late, late_books = Copy("quiet"), Copy("quiet"), Copy("books")
    quiet.read(west)
    put(west, "default", [1], "quiet")
    assert keys(east, "default", "quiet") == [1]
    east.kill9()
    safe = copy.lines[-1]["cursor"]
    put(west, "default", [4])
    assert [change["key"] for change in copy.read(west)] == [4]
    assert [change["key"] for change in quiet.read(west)] == [1]
    late.read(west)
    late_books.read(west)
    west.kill9()
    east.start(TIMEOUT)
    east.region("failover", "--assume-dead")
    assert late.read(east) == []
    # It takes the position of the lost write.
    put(east, "default", [2], "quiet")
    for reader in (quiet, late):
        assert [change["key"] for change in reader.read(east)] == [2]
    with pytest.raises(RuntimeError, match="past changes that were lost"):
        late_books.read(east)
    for key in (5, 6):
        put(east, "default", [key])
    with pytest.raises(RuntimeError, match="past changes that were lost"):
        copy.read(east)
    assert [change["key"] for change in copy.read(east, cursor=safe)] == [5, 6]

    west.start(TIMEOUT)
    west.wait_for("standby")
    call(east, "collections/release", collectionName="books")
    assert east.region("verify")["differences"] == []
    # Or a scrub could repair the files before they are compared.
    west.env["HOLDFAST_SCRUB__REPAIR"] = "false"
    west.stop()
    west.start(TIMEOUT).wait_for("standby")
    for file in files_matching(west.data_dir, "data/*/*/*/keys"):
        replacement = file.with_suffix(".damaged")
        replacement.write_bytes(file.read_bytes()[::-1])
        replacement.replace(file)
    with pytest.raises(RuntimeError, match=r"the rows of default\.books are damaged at west"):
        east.operate("region", "verify")


def east_ahead_by(seconds):
    """A `prepare` for `run_regions` that sets the clock of the site east ahead."""

    def prepare(site):
        if site.name == "east":
            FakeClock(site).set(seconds)

    return prepare


def test_changes_at_a_standby_have_all_writes_of_a_primary_whose_clock_is_ahead(tmp_path, request):
    prepare = east_ahead_by(600)
    env = {"HOLDFAST_REGION__PEER_TIMEOUT": "20s"}
    with run_regions(tmp_path, request.getfixturevalue("_servers"), env=env, prepare=prepare) as regions:
        east, west = regions.sites
        create(east, "default")
        regions.add_standby()
        copy = Copy("books")
        copy.read(west)
        regions.link.round_trip = 0.5
        put(east, "default", [1])
        assert [change["key"] for change in copy.read(west)] == [1]
        east.kill9()
        with pytest.raises(RuntimeError, match="can't ask its primary"):
            copy.read(west)


def test_the_lag_grows_behind_a_primary_whose_clock_is_ahead(tmp_path, request):
    prepare = east_ahead_by(3600)
    with run_regions(tmp_path, request.getfixturevalue("_servers"), prepare=prepare) as regions:
        east, west = regions.sites
        create(east, "default")
        regions.add_standby()
        regions.link.cut()
        wait_until("the lag grows", lambda: 2 < west.state().get("lag_seconds", 0) < 1800, TIMEOUT)


def test_a_branch_has_all_writes_of_another_home_whose_clock_is_ahead(tmp_path, request):
    prepare = east_ahead_by(600)
    env = {"HOLDFAST_REGION__PEER_TIMEOUT": "20s"}
    with run_regions(tmp_path, request.getfixturevalue("_servers"), env=env, prepare=prepare) as regions:
        east, west = regions.sites
        create(east, "default")
        regions.add_standby()
        call(east, "databases/create", dbName="eu")
        west.region("move", "eu")
        regions.link.round_trip = 1
        put(east, "default", [1])
        west.operate("branch", "books", "eu.copied")
        assert keys(west, "eu", "copied") == [1]
