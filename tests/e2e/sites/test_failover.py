"""Changes of the primary site: planned, forced and automatic, and what each of them may lose."""

from __future__ import annotations

import itertools
import shutil
import signal
import time
from contextlib import closing

import pytest
from link import Link
from regions import TIMEOUT, run_regions
from rest_rows import Refused, call, create, delete, put, rows, succeeds, wait_for_more, writing
from server import wait_until
from site_pair import regions as regions

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]


@pytest.fixture
def start_regions(tmp_path, _servers):
    """Runs sites with other settings."""
    return lambda env: run_regions(tmp_path, _servers, Link(round_trip=0.01), env)


def test_quick_switchovers_date_no_write_more_than_two_seconds_ahead(regions):
    primary, standby = regions.by_role()
    for site in (standby, primary) * 3:
        site.region("switchover")
        with closing(site.client()) as client:
            written = client._get_connection().delete("books", "id in [-1]").timestamp
        assert (written >> 18) / 1000 < time.time() + 2.1


def test_what_a_failover_leaves_behind_is_salvaged_and_the_old_primary_comes_back(regions):
    old, new = regions.by_role()
    put(old, range(1_000, 1_010), "flushed")
    call(old, "collections/flush", collectionName="books")
    put(old, range(6), "both")
    expected = rows(new)
    with pytest.raises(RuntimeError, match="--assume-dead"):
        new.region("failover")

    # The standby is down, so nothing waits in the link for it.
    new.kill9()
    put(old, [0, 1, 2, 10, 11], "lost")
    delete(old, [3, 4, 11])
    create(old, "drafts")
    put(old, [7], "lost", "drafts")
    call(old, "collections/flush", collectionName="books")
    old.kill9()

    new.start(TIMEOUT)
    new.region("failover", "--assume-dead")
    put(new, [1, 4], "new")
    delete(new, [2])
    expected |= {1: "new", 4: "new"}
    del expected[2]
    assert rows(new) == expected

    # It asks before it starts, so its first write is already the new primary's, or refused.
    old.start(TIMEOUT)
    succeeds(lambda: put(old, [5], "both"))
    old.wait_for("standby")
    assert rows(old) == expected

    [salvage] = new.region("salvage", "list")["salvages"]
    assert (salvage["site"], salvage["missing_records"]) == (old.name, 0)
    counts = {it["collection"]: (it["rows"], it["deletes"]) for it in salvage["collections"]}
    assert counts == {"books": (5, 3), "drafts": (1, 0)}
    assert salvage["definitions"] == ["collection default.drafts was created, restored or renamed"]

    # After the failback, only the other site knows what has changed since the failover.
    old.region("switchover")

    def apply():
        return {it["collection"]: (it["rows"], it["deletes"], it["skipped"]) for it in new.region("salvage", "apply")}

    assert apply() == {"books": (2, 2, 3), "drafts": (1, 0, 0)}
    expected |= {0: "lost", 10: "lost"}
    del expected[3]
    assert rows(old) == rows(new) == expected
    assert call(old, "collections/get_stats", collectionName="drafts")["rowCount"] == 1
    assert call(old, "indexes/list", collectionName="drafts") == ["vector"]
    assert apply() == {"books": (0, 0, 7), "drafts": (0, 0, 1)}
    new.region("salvage", "discard", salvage["id"])
    assert old.region("salvage", "list")["salvages"] == []


def names_successor(witness) -> bool:
    """Whether the newest value in the folder has the field `successor`, as docs/formats/witness.md has it."""
    value = max(path for path in (witness / "witness/default").iterdir() if path.name.isdigit()).read_bytes()[5:]
    while value[0] < 0x20:
        value = value[next(at for at in itertools.count(1) if value[at] < 0x80) + 1 :]
    return value[0] == 0x20


def test_a_synchronous_standby_takes_over_by_itself_and_has_every_write(tmp_path, start_regions):
    witness = tmp_path / "third-site"
    witness.mkdir()
    env = {
        "HOLDFAST_REGION__SYNCHRONOUS": "fall_back",
        "HOLDFAST_REGION__WITNESS": str(witness),
        "HOLDFAST_REGION__PEER_TIMEOUT": "1s",
    }
    with start_regions(env) as regions:
        create(regions.east)
        regions.add_standby()

        def pause_primary():
            primary, standby = regions.by_role()
            if not primary.state().get("protection", {}).get("automatic_failover"):
                return None
            primary.process.send_signal(signal.SIGSTOP)
            if names_successor(witness):
                return primary, standby
            # On a busy machine it has just fallen back.
            primary.process.send_signal(signal.SIGCONT)
            return None

        with writing(regions.sites) as (acknowledged, _):
            wait_for_more(acknowledged)
            old, new = wait_until("the primary is paused while it has a successor", pause_primary, 4 * TIMEOUT, 0.2)
            try:
                new.wait_for("primary", is_synchronous=False)
            finally:
                old.process.send_signal(signal.SIGCONT)
            old.wait_for("standby")
            wait_for_more(acknowledged)
        assert set(acknowledged) <= rows(new).keys()
        assert rows(old) == rows(new)


def test_changes_fail_while_the_standby_is_away_if_the_operator_says_so(start_regions):
    env = {"HOLDFAST_REGION__SYNCHRONOUS": "wait", "HOLDFAST_REGION__PEER_TIMEOUT": "700ms"}
    with start_regions(env) as regions:
        east, west = regions.sites
        create(east)
        put(east, [1], "alone")
        regions.add_standby()
        east.wait_for("primary", 4 * TIMEOUT, is_synchronous=True)
        west.kill9()
        assert rows(east) == {1: "alone"}
        with pytest.raises(Refused, match="holdfast region remove"):
            put(east, [2], "unconfirmed")
        with pytest.raises(Refused, match="holdfast region remove"):
            call(east, "partitions/create", collectionName="books", partitionName="more")
        assert call(east, "entities/query", collectionName="books", filter="id == 1", consistencyLevel="Bounded")
        east.region("remove", "west")
        wait_until("it acknowledges alone", lambda: succeeds(lambda: put(east, [3], "alone")), TIMEOUT)
        assert not east.state()["protection"]["is_synchronous"]


@pytest.mark.parametrize("lost", [[], [2, 3, 4]], ids=["only a definition", "records too"])
def test_after_a_primary_went_back_in_time_neither_site_loses_what_it_has(tmp_path, start_regions, lost):
    with start_regions({"HOLDFAST_REGION__PEER_TIMEOUT": "20s"}) as regions:
        east, west = regions.sites
        create(east)
        put(east, [1], "shared")
        regions.add_standby()
        east.stop()
        shutil.copytree(east.data_dir, tmp_path / "earlier")
        east.start(TIMEOUT)
        for key in lost:
            put(east, [key], "before")
        # A call that is forwarded returns when the standby has stored it.
        for number in range(8):
            call(west, "roles/create", roleName=f"before_{number}")
        assert len(rows(west)) == 1 + len(lost)
        east.kill9()
        shutil.rmtree(east.data_dir)
        (tmp_path / "earlier").rename(east.data_dir)
        create(east.start(TIMEOUT), "after")
        put(east, [100], "after")
        wait_until("it refuses to follow", lambda: "the primary lacks" in west.state().get("problem", ""), TIMEOUT)
        with pytest.raises(RuntimeError, match="the primary lacks"):
            west.region("switchover")

        west.region("failover", "--assume-dead")
        east.wait_for("standby")
        assert west.ask("/region/salvage/apply", {})[0] == 200
        assert rows(east) == {1: "shared", 100: "after"} | dict.fromkeys(lost, "before")
        assert sorted(call(west, "collections/list")) == ["after", "books"]
        assert "before_7" in call(east, "roles/list")


def test_three_sites_go_through_a_switchover_a_failover_and_salvages_that_overlap(tmp_path, request):
    env = {"HOLDFAST_REGION__PEER_TIMEOUT": "20s"}
    with run_regions(tmp_path, request.getfixturevalue("_servers"), env=env, third=True) as regions:
        east, west, north = regions.sites
        create(east)
        regions.add_standby()
        north.start(TIMEOUT).wait_for("standby")
        with writing(regions.sites) as (acknowledged, errors):
            wait_for_more(acknowledged)
            west.region("switchover")
            wait_for_more(acknowledged)
        assert errors == []
        expected = dict.fromkeys(acknowledged, "writer")
        assert [rows(site) for site in regions.sites] == [expected] * 3

        north.kill9()
        put(west, [1, 2, 3, 4], "two sites")
        assert rows(east)[4] == "two sites"
        east.kill9()
        put(west, [2, 4], "one site")
        delete(west, [3])
        west.kill9()
        north.start(TIMEOUT).region("failover", "--assume-dead")
        put(north, [4], "newer")
        for site in (east, west):
            site.start(TIMEOUT)
            wait_until("it hears of it", lambda site=site: site.state().get("term") == 3, TIMEOUT)
            site.wait_for("standby")
            north.region("salvage", "apply", f"{site.name}-default-2")
        expected |= {1: "two sites", 2: "one site", 4: "newer"}
        assert [rows(site) for site in regions.sites] == [expected] * 3
        east.region("salvage", "apply", "--overwrite")
        assert rows(west) == expected | {4: "one site"}
        north.operate("region", "verify")
