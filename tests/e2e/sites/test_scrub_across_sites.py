"""Sites repair damaged objects from each other."""

from contextlib import closing

import pytest
from regions import run_regions
from scrubbing import fill, flip, nearest, newest
from server import run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


def test_sites_repair_each_other_and_a_damaged_standby_is_not_promoted(tmp_path, request):
    with run_regions(tmp_path, request.getfixturevalue("_servers"), login="root:a-long-password") as regions:
        east, west = regions.sites
        regions.add_standby()
        with closing(east.client()) as client:
            fill(client, "books")
        stores = [site.data_dir / "objects" for site in regions.sites]
        wait_until("the standby has the files", lambda: list(stores[1].glob("man/*/0/*")), timeout=120)
        assert "0 repaired, 0 damaged" in east.operate("store", "scrub")
        assert "--token-file" in run_holdfast("store", "scrub", "--server", west.grpc_address).stderr
        files = [newest(store, "data/*/0/*/columns.arrow") for store in stores]
        original = files[0].read_bytes()
        for file in files:
            flip(file)
            east.operate("store", "scrub", "--repair")
            assert file.read_bytes() == original
        for file in files:
            file.unlink()
        with pytest.raises(RuntimeError, match=r"can't become the primary.*columns\.arrow is missing"):
            west.region("switchover")
        west.kill9()
        files[0].write_bytes(original)
        west.start(120).wait_for("standby")
        west.region("switchover")
        with closing(west.client()) as client:
            assert nearest(client, "books") == [7, 8]
