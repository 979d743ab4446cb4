"""Clusters whose clocks jump, or whose timestamps are ahead."""

import pytest
from cluster import ALL_ROLES, run_cluster
from fake_clock import DAY, FakeClock, set_clocks
from server import wait_until
from wrong_clocks import Notes, boot, timestamp_error

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def clocks(tmp_path_factory, _servers):
    """A running cluster, and the clocks of its processes."""
    made = {}

    def prepare(cluster):
        made.update({node: FakeClock(node) for node in cluster.nodes})

    with run_cluster(tmp_path_factory.mktemp("clocks"), ALL_ROLES, _servers, prepare) as cluster:
        yield cluster, made


@pytest.mark.slow
def test_jumps_change_nothing_for_a_cluster(clocks, tmp_path):
    cluster, clock_of = clocks
    notes, owner, everyone = Notes(cluster.nodes[0]), cluster.owner(), list(clock_of.values())
    for wrong, seconds in (([clock_of[owner]], 600), (everyone, -DAY), (everyone, DAY)):
        set_clocks(wrong, seconds)
        for node in cluster.nodes:
            notes.write(node, 3)
            notes.check_level(node, "Strong")
            notes.check_level(node, "Bounded")
        assert f"the clock of this machine is {abs(seconds)} s" in owner.get("/readyz")[1]
    set_clocks(everyone, 0)

    boot([clock_of[owner]], 600)
    cluster.start_missing()
    notes.check_reads(owner)
    wait_until("the skew is shown", lambda: abs(owner.metric("holdfast_clock_skew_seconds") - 600) < 5)
    set_clocks(everyone, 0)
    notes.check_backup(owner, tmp_path / "backups")
    assert abs(timestamp_error(owner)) < 60


@pytest.mark.slow
def test_a_cluster_whose_timestamps_are_ahead_recovers(clocks, tmp_path):
    cluster, clock_of = clocks
    first = cluster.nodes[0]
    notes = Notes(first, "ahead")
    boot(list(clock_of.values()), 600)
    cluster.start_missing()
    # Only one channel gets such a timestamp.
    notes.write(first, 1)
    boot(list(clock_of.values()), 0)
    cluster.start_missing()
    for node in cluster.nodes:
        notes.check_reads(node)
    assert timestamp_error(first) > 300
    notes.merge(first)
    notes.check_backup(first, tmp_path / "backups")
