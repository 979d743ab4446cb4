"""A standby site measures recall, and leaves the effort to its primary."""

import pytest
import query_kinds
from query_kinds import GRAPH, LOW_TARGET, effort, metric, search
from regions import TIMEOUT, once_loaded, run_regions
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.fixture
def regions(tmp_path, _servers):
    with run_regions(tmp_path, _servers) as running:
        yield running


def test_a_standby_raises_no_effort_and_gets_that_of_its_primary(regions):
    east = regions.east.client()
    query_kinds.create(east, "c", GRAPH)
    hard = query_kinds.misjudged(east, "c")
    regions.add_standby()
    west = regions.west.client()
    once_loaded(lambda: search(west, "c", hard[:1]))

    def has_more_samples_than_a_primary_needs():
        search(west, "c", hard, **LOW_TARGET)
        return (metric(regions.west, "c", "recall_samples_total") or 0) >= 300

    wait_until("the standby has measured", has_more_samples_than_a_primary_needs, 300)
    assert metric(regions.west, "c", "recall") < 0.85
    assert effort(west, "c", hard[0]) == effort(east, "c", hard[0]) == 1
    assert "could not be raised" not in regions.west.tail(1_000)
    east.alter_collection_properties("c", {"search.effort": 4})
    wait_until("the standby has the effort", lambda: effort(west, "c", hard[0]) == 4, TIMEOUT)
