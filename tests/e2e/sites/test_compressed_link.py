"""Records and files cross the link between two sites compressed."""

import pytest
from regions import TIMEOUT, run_regions
from rest_rows import call, create, put, rows
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]

TEXT = "a passage, " * 2_000
#: The bytes of the texts of 200 rows.
WRITTEN = 200 * len(TEXT)


def test_a_seed_and_the_stream_take_a_fraction_of_their_bytes(tmp_path, request):
    with run_regions(tmp_path, request.getfixturevalue("_servers")) as regions:
        east, west = regions.sites
        create(east)
        put(east, range(200), TEXT)
        call(east, "collections/flush", collectionName="books")
        put(east, range(200, 400), TEXT)
        regions.add_standby()
        put(east, range(400, 600), TEXT)
        assert rows(west) == dict.fromkeys(range(600), TEXT)
        archive = west.data_dir / "objects" / "archive"
        first = "*/*/00000000000000000001-*"
        wait_until("the older records are copied", lambda: any(archive.glob(first)), TIMEOUT)
        assert regions.link.bytes < WRITTEN / 4


def test_records_that_acknowledgements_wait_for_are_not_compressed(tmp_path, request):
    env = {"HOLDFAST_REGION__SYNCHRONOUS": "wait", "HOLDFAST_REGION__PEER_TIMEOUT": "5s"}
    with run_regions(tmp_path, request.getfixturevalue("_servers"), env=env) as regions:
        east, _ = regions.sites
        create(east)
        regions.add_standby()
        east.wait_for("primary", is_synchronous=True)
        put(east, range(200), TEXT)
        assert regions.link.bytes > WRITTEN
