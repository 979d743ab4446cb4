"""The plan of a failover: in the primary's verdict, in a dry run, and when the primary is gone."""

import shlex
import shutil

import homes
import pytest
from files import files_matching
from regions import TIMEOUT, run_regions
from rest_rows import call, create, noise, put, rows
from server import run_holdfast, wait_until
from verdict import printed_command, verdict, wait_until_safe

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]

#: Only commands scrub and repair.
ENV = {
    "HOLDFAST_REGION__PEER_TIMEOUT": "20s",
    "HOLDFAST_SCRUB__REPAIR": "false",
    "HOLDFAST_SCRUB__QUICK_INTERVAL": "0s",
}


@pytest.fixture
def servers(_servers):
    return _servers


def add_home(site, primary, database: str) -> None:
    call(primary, "databases/create", dbName=database)
    site.region("move", database)
    homes.create(site, database)
    homes.put(site, database, [1])


def test_damage_at_a_standby_site_counts_at_the_primary_and_does_not_prevent_a_failover(tmp_path, servers):
    with run_regions(tmp_path, servers, env=ENV) as regions:
        east, west = regions.sites
        for name in ("books", "notes"):
            create(east, name)
            put(east, range(50), "east", name)
        call(east, "collections/flush", collectionName="books")
        regions.add_standby()
        wait_until("it has the files", lambda: files_matching(west.data_dir, "columns.arrow"), TIMEOUT)
        recovery = wait_until_safe(east.operate)["recovery"]
        assert (recovery["source"], recovery["loss_records"], recovery["lacks"]) == ("west", 0, [])

        shutil.rmtree(west.data_dir / "objects" / "data")
        damaged = verdict(east.operate)
        assert (damaged["state"], damaged["recovery"]) == ("unsafe", None)
        assert "site west can't give collection default.books" in east.ask("/verdict")[1]
        assert run_holdfast(*shlex.split(damaged["concerns"][0]["remedy"])[1:]).returncode == 0
        safe = wait_until_safe(east.operate)

        east.kill9()
        planned = west.operate("region", "failover", "--dry-run")
        for line in ("west would be the primary of term 2", "  default.books\n", "users: root\n", "up to record"):
            assert line in planned
        shutil.rmtree(west.data_dir / "objects" / "data")
        with pytest.raises(RuntimeError, match=r"(?s)would be the primary, but .*\nmissing: collection default.books"):
            west.operate("region", "failover", "--dry-run")
        assert west.state()["role"] == "standby"

        done = run_holdfast(*printed_command(safe))
        assert done.returncode == 1
        assert "west is the primary, but it can't give collection default.books" in done.stderr
        put(west, [50], "west", "notes")
        assert len(rows(west, "notes")) == 51


def test_the_printed_failover_takes_all_groups_of_the_lost_site(tmp_path, servers):
    with run_regions(tmp_path, servers, env=ENV) as regions:
        east, west = regions.sites
        regions.add_standby()
        for database in ("eu", "us"):
            add_home(west, east, database)
        assert "the primary already" in east.operate("region", "failover", "--assume-dead")
        assert homes.roles(east) == {"default": "primary", "eu": "standby", "us": "standby"}

        safe = wait_until_safe(west.operate)
        assert homes.keys(east, "eu") == homes.keys(east, "us") == [1]
        west.kill9()
        with pytest.raises(RuntimeError, match="--assume-dead"):
            east.region("failover")
        done = run_holdfast(*printed_command(safe), timeout=TIMEOUT)
        assert done.returncode == 0, done.stderr
        for database in ("eu", "us"):
            assert f"group {database}: east is the primary of term" in done.stdout
            homes.put(east, database, [2])
            assert homes.keys(east, database) == [1, 2]


def test_a_failover_names_the_groups_of_a_second_silent_site_and_leaves_them(tmp_path, servers):
    with run_regions(tmp_path, servers, env=ENV, third=True) as regions:
        east, west, north = regions.sites
        regions.add_standby()
        north.start(TIMEOUT).wait_for("standby")
        add_home(north, east, "eu")
        assert homes.keys(west, "eu") == [1]
        east.kill9()
        north.kill9()
        with pytest.raises(RuntimeError, match="group eu has no working primary: if north is lost"):
            west.region("failover", "--assume-dead")
        assert homes.roles(west) == {"default": "primary", "eu": "standby"}
        assert west.region("failover", "--assume-dead")["group"] == "eu"
        homes.put(west, "eu", [2])


def test_a_site_that_would_not_start_again_is_not_safe(tmp_path, servers):
    def prepare(site):
        (tmp_path / f"{site.name}-store").mkdir()
        site.env["HOLDFAST_STORE__PATH"] = str(tmp_path / f"{site.name}-store")

    with run_regions(tmp_path, servers, env=ENV, prepare=prepare) as regions:
        east, west = regions.sites
        regions.add_standby()
        wait_until_safe(east.operate)
        [marker] = (tmp_path / "west-store").glob("store-*")
        marker.unlink()
        assert f"{marker.name} is missing" in verdict(east.operate)["concerns"][0]["problem"]
        east.operate("store", "scrub", "--repair")
        wait_until_safe(east.operate)

        owner = marker.with_name("cluster")
        owner.write_text("another")
        assert "belongs to cluster another" in verdict(east.operate)["concerns"][0]["problem"]
        owner.unlink()
        east.operate("store", "scrub")
        wait_until_safe(east.operate)
        west.kill9()
        west.start(TIMEOUT).wait_for("standby")


def test_the_verdict_counts_the_records_that_a_slow_site_lacks(tmp_path, servers):
    with run_regions(tmp_path, servers, env=ENV) as regions:
        east, west = regions.sites
        create(east)
        regions.add_standby()
        west.kill9()
        west.env["HOLDFAST_REGION__BANDWIDTH_MAX"] = "2000"
        west.start(TIMEOUT).wait_for("standby")
        for key in range(10):
            put(east, range(10 * key, 10 * key + 10), noise(50_000))
        found = verdict(east.operate)
        east.kill9()
        run_holdfast(*printed_command(found), timeout=TIMEOUT)
        lost = 10 - len(rows(west)) // 10
        assert 0 < lost <= found["recovery"]["loss_records"] <= 10
