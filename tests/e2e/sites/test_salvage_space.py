"""A salvage whose rows do not fit on the disk is refused before any is written."""

import pytest
from files import fill
from regions import TIMEOUT, run_regions
from rest_rows import create, put, rows
from server import run_holdfast

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

SMALL_LOG = {"HOLDFAST_WAL__SEGMENT_BYTES": "65536", "HOLDFAST_WAL__RESERVE_BYTES": "1MiB"}
LONG = "x" * 50_000


def test_a_salvage_waits_for_room(small_disk, request):
    env = SMALL_LOG | {"HOLDFAST_REGION__PEER_TIMEOUT": "20s"}
    with run_regions(small_disk, request.getfixturevalue("_servers"), env=env) as regions:
        east, west = regions.sites
        create(east)
        regions.add_standby()
        west.kill9()
        put(east, range(100), LONG)
        east.kill9()
        west.start(TIMEOUT).region("failover", "--assume-dead")
        east.start(TIMEOUT).wait_for("standby")

        fill(ballast := small_disk / "ballast", free=70 / 256)
        refused = run_holdfast("region", "salvage", "apply", "--server", west.grpc_address, timeout=TIMEOUT)
        assert refused.returncode == 1 and "do not fit: it needs 14." in refused.stderr, refused
        assert rows(west) == {}
        ballast.unlink()
        west.operate("region", "salvage", "apply")
        assert rows(west) == dict.fromkeys(range(100), LONG)
