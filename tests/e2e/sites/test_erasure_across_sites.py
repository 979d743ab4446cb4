"""A new standby site takes the deadline for erasure from its primary."""

from pathlib import Path

import pytest
from erasure import days_of_new_collection
from format_level import finish
from regions import run_regions
from released import unpack
from server import run_holdfast

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]


def test_the_standby_of_an_upgraded_store_keeps_its_deadline(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    unpack("standalone-f709db80", tmp_path / "east")
    with run_regions(tmp_path, request.getfixturevalue("_servers")) as regions:
        east, west = regions.sites
        assert finish(east).returncode == 0
        assert days_of_new_collection(east, "before") == 1
        regions.add_standby()
        refused = run_holdfast("store", "erase", "before", "--server", west.grpc_address)
        assert refused.returncode == 1 and "only the primary" in refused.stderr, refused
        west.region("switchover")
        west.wait_for("primary")
        assert days_of_new_collection(west, "after") == 1
