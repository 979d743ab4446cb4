"""Wrong clocks while a copy is behind, with which the verdict must not give a smaller loss."""

import time
from functools import partial

import pytest
from fake_clock import DAY, FakeClock, set_clocks
from refuting_copies import Mirrored, contents, lose_primary, operate, run_sites, slow_down, wait_until_whole, write
from regions import TIMEOUT
from rest_rows import create
from server import wait_until
from verdict import verdict
from wrong_clocks import boot

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

#: Seconds by which a loss may be too small: it is rounded, and writes may be dated ahead after a start.
SLACK = 3


@pytest.fixture
def sites(tmp_path, _servers):
    return partial(run_sites, tmp_path, _servers)


def check_seconds(server, written: float) -> None:
    """Watches the verdict while a write that the copy lacks grows older. `written` is a monotonic time after it."""

    def is_old() -> bool:
        age = time.monotonic() - written
        found = verdict(partial(operate, server))
        if found["recovery"] and found["recovery"]["loss_records"] != 0:
            assert found["recovery"]["loss_seconds"] >= age - SLACK, found
        return age > 3 * SLACK

    wait_until("the write is old", is_old, TIMEOUT, 1)


def reboot(clock: FakeClock, seconds: int) -> None:
    boot([clock], seconds)
    clock.server.start(TIMEOUT)


@pytest.mark.parametrize(
    ("name", "errors"),
    [("west", [-DAY]), ("east", [DAY]), ("east", [DAY, 0])],
    ids=["standby behind", "primary ahead", "primary corrected"],
)
def test_a_site_boots_with_a_wrong_clock(sites, name, errors):
    with sites() as (east, west):
        clock = FakeClock({"east": east, "west": west}[name])
        for seconds in errors:
            reboot(clock, seconds)
            write(east, [3], f"at {seconds}")
        slow_down(east, west)
        check_seconds(east, time.monotonic())
        lose_primary(east, west, cause="is silent")


def test_a_standby_site_boots_with_a_clock_that_is_ahead(sites):
    with sites() as (east, west):
        reboot(FakeClock(west), DAY)
        write(east, range(2, 6), "second")
        lose_primary(east, west, cause=r"west.* it is \d+ s behind")


@pytest.mark.parametrize("seconds", [0, -DAY])
def test_both_sites_boot_while_the_standby_site_is_slow(sites, seconds):
    with sites() as (east, west):
        clocks = [FakeClock(east), FakeClock(west)]
        slow_down(east, west)
        written = time.monotonic()
        for clock in clocks:
            reboot(clock, seconds)
        check_seconds(east, written)
        lose_primary(east, west, cause="is silent")


def test_a_restore_is_confirmed_by_the_standby_site_while_timestamps_are_ahead(sites, tmp_path):
    with sites(HOLDFAST_REGION__SYNCHRONOUS="wait") as (east, west):
        clock = FakeClock(east)
        for seconds in (DAY, 0):
            reboot(clock, seconds)
            wait_until_whole(east)
            write(east, [3], f"at {seconds}")
        backup = str(tmp_path / "backups" / "ahead")
        operate(east, "backup", "create", backup)
        operate(east, "restore", "collection", "books", "--from", backup, "--as", "restored")
        assert contents(west) == contents(east)


@pytest.fixture
def seldom(tmp_path, start_server):
    """A server whose second bucket gets no further writes, and its clock."""
    site = Mirrored(tmp_path, start_server)
    create(site.server)
    write(site.server, range(3), "first")
    wait_until_whole(site.server)
    site.server.env["HOLDFAST_STREAM_NODE__ARCHIVE_INTERVAL"] = "1h"
    return site, FakeClock(site.server)


@pytest.mark.parametrize(
    ("errors", "later"),
    [([0], 0), ([0], -DAY), ([-DAY], -DAY), ([DAY, 0], 0)],
    ids=["right", "jumps back", "behind", "corrected"],
)
def test_the_archive_and_so_the_second_bucket_are_behind(seldom, errors, later):
    site, clock = seldom
    for seconds in errors:
        reboot(clock, seconds)
        write(site.server, [3], f"at {seconds}")
    write(site.server, range(2, 8), "second")
    written = time.monotonic()
    set_clocks([clock], later)
    check_seconds(site.server, written)
    site.lose(cause="second bucket is .* behind")
