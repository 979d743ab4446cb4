"""A job survives the loss of its coordinator."""

from contextlib import closing

import pytest
from backups import Operator
from cluster import run_cluster, share_folder
from interrupted_jobs import restore_through
from pymilvus import MilvusClient

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]


@pytest.fixture
def cluster(tmp_path, _servers):
    """A cluster whose coordinators have no other role."""
    others = (("server", zone, "log-node,stream-node,query-node,worker,proxy") for zone in (1, 2, 3))
    layout = (*others, ("coordinator", 1, "coordinator"), ("coordinator", 2, "coordinator"))
    with run_cluster(tmp_path, layout, _servers, share_folder) as running:
        yield running


@pytest.mark.slow
def test_the_next_coordinator_goes_on_with_a_restore(cluster, tmp_path):
    proxy = cluster.with_role("proxy")[0]
    with closing(MilvusClient(proxy.uri)) as client:
        restore_through(cluster.active_coordinator().kill9, Operator(proxy, tmp_path / "backups"), client)
