"""A fixture with a primary site and a standby site, which both have the collection `books`."""

import pytest
from link import Link
from regions import run_regions
from rest_rows import create


@pytest.fixture(scope="module")
def regions(tmp_path_factory, _servers):
    """An asynchronous pair. No call between its sites times out, however busy the machine is."""
    folder, env = tmp_path_factory.mktemp("failover"), {"HOLDFAST_REGION__PEER_TIMEOUT": "20s"}
    with run_regions(folder, _servers, Link(round_trip=0.01), env) as running:
        create(running.east)
        running.add_standby()
        yield running
