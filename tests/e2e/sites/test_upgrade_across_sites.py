"""Sites raise their format level together."""

import pytest
from erasure import days_of_new_collection
from format_level import finish, status
from regions import run_regions
from released import unpack

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]


def test_sites_finish_an_upgrade_together(tmp_path, request):
    unpack("standalone-6161fe50", tmp_path / "east")
    with run_regions(tmp_path, request.getfixturevalue("_servers")) as regions:
        east, west = regions.sites
        regions.add_standby()
        assert status(west)["level"] == 6
        west.kill9()
        refused = finish(east)
        assert refused.returncode == 1 and "needs site west" in refused.stderr, refused
        assert status(east)["level"] == 6
        west.start().wait_for("standby")
        assert finish(west).returncode == 0
        assert [status(site)["level"] for site in regions.sites] == [7, 7]
        # The store began at level 6, so both sites keep the longer deadline.
        assert days_of_new_collection(east, "before") == 30
        west.region("switchover")
        west.wait_for("primary")
        assert days_of_new_collection(west, "after") == 30
