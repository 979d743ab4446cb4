"""Sites raise their format level together."""

import pytest
from format_level import finish, status
from regions import run_regions
from released import unpack

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]


def test_sites_finish_an_upgrade_together(tmp_path, request):
    unpack("standalone-b55654ea", tmp_path / "east")
    with run_regions(tmp_path, request.getfixturevalue("_servers")) as regions:
        east, west = regions.sites
        regions.add_standby()
        assert status(west)["level"] == 3
        west.kill9()
        refused = finish(east)
        assert refused.returncode == 1 and "needs site west" in refused.stderr, refused
        assert status(east)["level"] == 3
        west.start().wait_for("standby")
        assert finish(west).returncode == 0
        assert [status(site)["level"] for site in regions.sites] == [4, 4]
