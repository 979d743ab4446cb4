"""Rows that reach a standby site as files: restores, branches, imports and seeding, with a failover on the way."""

from __future__ import annotations

import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest
from backups import moment
from files import files_matching
from regions import TIMEOUT, run_regions
from rest_rows import Refused, call, create, put, rows
from server import wait_until
from slow_copy import KEYS, TRICKLE, fill, large_rows, restart, wait_until_copying

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]
#: No call between the sites times out, however busy the machine is.
PATIENT = {"HOLDFAST_REGION__PEER_TIMEOUT": "20s"}
SYNCHRONOUS = {"HOLDFAST_REGION__SYNCHRONOUS": "wait"}


def query(site, name: str):
    return call(site, "entities/query", collectionName=name, filter="id >= 0", limit=1, outputFields=["id"])


def rows_at(site, name: str, time: str) -> dict[int, str]:
    site.operate("restore", "collection", name, "--at", time, "--as", f"{name}_at_{site.name}")
    return rows(site, f"{name}_at_{site.name}")


@pytest.fixture
def start_regions(tmp_path, _servers):
    return lambda env: run_regions(tmp_path, _servers, env=env)


def test_a_flushed_collection_whose_records_have_arrived_needs_no_files(start_regions):
    with start_regions(PATIENT) as regions:
        east, west = regions.sites
        regions.add_standby()
        west.kill9()
        create(east)
        put(east, KEYS, "first")
        call(east, "collections/flush", collectionName="books")
        for file in files_matching(east.data_dir, "columns.arrow"):
            file.unlink()
        west.start(TIMEOUT)
        assert rows(west) == dict.fromkeys(KEYS, "first")
        east.kill9()
        assert west.region("failover", "--assume-dead")["incomplete"] == []
        assert rows(west) == dict.fromkeys(KEYS, "first")


def test_a_synchronous_restore_is_done_once_the_standby_has_its_files(start_regions):
    with ThreadPoolExecutor() as pool, start_regions(SYNCHRONOUS) as regions:
        east, west = regions.sites
        expected = fill(east)
        call(east, "collections/drop", collectionName="books")
        create(east, "other")
        regions.add_standby()
        restart(west, TRICKLE)
        regions.wait_until_paired()
        restoring = pool.submit(east.operate, "restore", "dropped", "books")
        wait_until_copying(west)
        put(east, [1], "meanwhile", "other")
        assert call(east, "collections/list") == ["other"]
        assert not restoring.done()

        restart(west)
        if restoring.exception():
            # The restart took longer than the primary waits.
            assert "has not confirmed the files" in str(restoring.exception())
            east.operate("restore", "dropped", "books")
        east.kill9()
        assert west.region("failover", "--assume-dead")["incomplete"] == []
        assert rows(west) == expected


def test_restored_rows_that_a_failover_leaves_behind_are_never_read_short_and_are_salvaged(start_regions):
    with start_regions(PATIENT) as regions:
        east, west = regions.sites
        first = fill(east)
        regions.add_standby()
        restart(west, TRICKLE).wait_for("standby")
        for name in ("copy", "given_up"):
            east.operate("branch", "books", name)
            put(east, [0, 200], "both", name)
        branched = datetime.now(UTC)
        wait_until("both are defined", lambda: len(west.state()["arriving"]) == 2, TIMEOUT)
        assert rows(west) == first
        assert (datetime.now(UTC) - branched).total_seconds() < west.state()["lag_seconds"]
        assert "it lacks the files of default.copy" in east.ask("/check")[1]
        west.kill9()
        east.operate("branch", "books", "unknown")
        before = moment()
        assert rows(east) == first
        put(east, [5], "mistake")
        call(east, "entities/delete", collectionName="books", filter="id in [6]")
        east.operate("restore", "collection", "books", "--at", before)
        call(east, "entities/delete", collectionName="copy", filter="id in [1]")
        east.kill9()

        with pytest.raises(RuntimeError, match=r"west is the primary .* read: default\.copy, default\.given_up"):
            restart(west).region("failover", "--assume-dead")
        assert "default.copy is incomplete" in west.operate("region", "status")
        assert "a failover has left default.copy" in west.ask("/check")[1]
        with pytest.raises(Refused, match="is incomplete"):
            call(west, "collections/get_stats", collectionName="copy")
        with pytest.raises(RuntimeError, match=r"default\.copy is left out"):
            west.operate("backup", "create", "partial")
        put(west, [2], "new", "copy")
        call(west, "entities/delete", collectionName="copy", filter="id in [3]")
        call(west, "collections/flush", collectionName="copy")
        west.region("accept-loss", "given_up")
        assert rows(west, "given_up") == {0: "both", 200: "both"}
        short = moment()
        west.operate("store", "scrub", "--local")
        # The first manifest arrives late, with the version that the flush has used again. A scrub reads it.
        copy = call(west, "collections/describe", collectionName="copy")["collectionID"]
        shutil.copytree(*(site.data_dir / f"objects/man/{copy}" for site in (east, west)), dirs_exist_ok=True)
        west.operate("store", "scrub", "--local")

        east.start(TIMEOUT).wait_for("standby")
        for site in regions.sites:
            with pytest.raises(Refused, match="region salvage apply"):
                query(site, "copy")
        with pytest.raises(RuntimeError, match="copy is incomplete"):
            west.operate("region", "verify")

        east.region("switchover")
        east.region("salvage", "apply")
        first_and_both = first | {0: "both", 200: "both"}
        expected = {key: by for key, by in first_and_both.items() if key not in (1, 3)} | {2: "new"}
        call(east, "collections/load", collectionName="unknown")
        for site in regions.sites:
            assert rows(site, "copy") == expected
            assert rows(site, "given_up") == first_and_both
            assert rows(site, "unknown") == rows(site) == first
        west.operate("region", "verify")
        with pytest.raises(RuntimeError, match="incomplete until"):
            east.operate("branch", "copy", "earlier", "--at", short)
        salvaged = moment(east.client())
        for name in ("copy", "given_up"):
            call(east, "collections/drop", collectionName=name)
        for site in regions.sites:
            site.region("switchover")
            assert rows_at(site, "copy", salvaged) == expected
            assert rows_at(site, "given_up", salvaged) == first_and_both


def test_a_site_that_is_being_seeded_again_takes_over_with_what_it_had(start_regions):
    with start_regions(PATIENT) as regions:
        east, west = regions.sites
        create(east)
        regions.add_standby()
        west.kill9()
        put(east, [1], "east")
        east.kill9()
        west.start(TIMEOUT).region("failover", "--assume-dead")
        put(west, [2], "west")
        large = fill(west, "large")

        restart(east, TRICKLE)
        wait_until("it is being seeded", lambda: "being seeded again" in east.state().get("problem", ""), TIMEOUT)
        west.kill9()
        assert east.region("failover", "--assume-dead")["term"] == 3
        put(east, [3], "east")
        assert rows(east) == {1: "east", 3: "east"}

        west.start(TIMEOUT).wait_for("standby")
        east.region("salvage", "apply")
        call(east, "collections/load", collectionName="large")
        for site in regions.sites:
            assert rows(site) == {1: "east", 2: "west", 3: "east"}
            assert rows(site, "large") == large
            assert not files_matching(site.data_dir, "seed/*/*")


def test_the_files_of_an_import_hold_up_no_other_change(start_regions, tmp_path):
    (tmp_path / "imports").mkdir()
    (tmp_path / "imports/rows.json").write_text(json.dumps(large_rows()))
    env = {"HOLDFAST_IMPORT__LOCATION": str(tmp_path / "imports"), "HOLDFAST_IMPORT__DIRECT_BYTES_MIN": "1000"}
    with start_regions(PATIENT | env) as regions:
        east, west = regions.sites
        create(east)
        restart(west, TRICKLE).wait_for("standby")
        wait_until("it follows", lambda: not west.state()["problem"], TIMEOUT)
        job = call(east, "jobs/import/create", collectionName="books", files=[["rows.json"]])["jobId"]
        wait_until_copying(west)
        put(east, [200], "later")
        create(east, "later")
        assert rows(west) == {200: "later"}
        assert rows(west, "later") == {}

        restart(west)
        wait_until("it is done", lambda: call(east, "jobs/import/describe", jobId=job)["state"] == "Completed", TIMEOUT)
        assert rows(west) == dict.fromkeys(KEYS, "first") | {200: "later"}


def test_an_import_that_a_site_has_missed_holds_up_only_what_followed_it_in_its_channel(start_regions, tmp_path):
    (tmp_path / "imports").mkdir()
    (tmp_path / "imports/rows.json").write_text(json.dumps(large_rows()))
    env = {"HOLDFAST_IMPORT__LOCATION": str(tmp_path / "imports"), "HOLDFAST_IMPORT__DIRECT_BYTES_MIN": "1000"}
    with start_regions(PATIENT | env | {"HOLDFAST_CHANNELS": "2"}) as regions:
        east, west = regions.sites
        create(east)
        regions.add_standby()
        west.kill9()
        put(east, [200], "earlier")
        job = call(east, "jobs/import/create", collectionName="books", files=[["rows.json"]])["jobId"]
        wait_until("it is done", lambda: call(east, "jobs/import/describe", jobId=job)["state"] == "Completed", TIMEOUT)
        put(east, [201], "later")
        restart(west, TRICKLE)
        wait_until("it says so", lambda: "files of an import" in west.state().get("problem", ""), TIMEOUT)
        assert "it copies the files of an import" in east.ask("/check")[1]
        create(east, "other")
        put(east, [1], "later", "other")
        assert rows(west, "other") == {1: "later"}

        east.kill9()
        west.region("failover", "--assume-dead")
        assert rows(west) == {200: "earlier"}
        assert "salvage apply" in call(west, "jobs/import/describe", jobId=job)["reason"]
        east.start(TIMEOUT).wait_for("standby")
        west.region("salvage", "apply")
        assert rows(west) == dict.fromkeys(KEYS, "first") | {200: "earlier", 201: "later"}


def test_a_file_that_the_primary_has_lost_keeps_no_other_collection_from_being_seeded(start_regions):
    with start_regions(PATIENT) as regions:
        east, west = regions.sites
        create(east, "damaged")
        put(east, KEYS, "first", "damaged")
        call(east, "collections/flush", collectionName="damaged")
        files_matching(east.data_dir, "columns.arrow")[0].unlink()
        create(east)
        put(east, KEYS, "first")
        west.start(TIMEOUT)
        assert rows(west) == dict.fromkeys(KEYS, "first")
        with pytest.raises(Refused, match=r"columns\.arrow is missing"):
            query(west, "damaged")
