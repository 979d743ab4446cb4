"""An idempotency key counts once through a standby site, and after a change of the primary."""

from contextlib import closing

import pytest
from idempotency import ROWS, create, inserted, key, stored
from regions import run_regions

pytestmark = [pytest.mark.process, pytest.mark.timeout(400)]


@pytest.mark.slow
def test_a_key_holds_through_a_standby_site_and_after_a_switchover(tmp_path, request):
    with run_regions(tmp_path, request.getfixturevalue("_servers")) as regions:
        east, west = regions.sites
        with closing(east.client()) as client:
            create(client, "c", auto_id=True)
            ids = client.insert("c", ROWS, **key("a"))["ids"]
            client.flush("c")
            regions.add_standby()
            west.region("switchover")
            assert client.insert("c", ROWS, **key("a"))["ids"] == ids
            assert stored(client, "c") == inserted(ids)
