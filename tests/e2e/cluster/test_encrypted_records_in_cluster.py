"""A take-over of a channel that has the records of a locked database."""

import markers
import pytest
from cluster import ALL_ROLES, run_cluster, share_folder
from locked_database import SHORT_LOG, RootKey, change, check, create_both, park, wait_until_locked

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]


@pytest.mark.slow
def test_a_node_takes_over_a_channel_with_a_locked_database(tmp_path, request):
    key = RootKey(tmp_path / "keys")

    def prepare(cluster):
        share_folder(cluster)
        for node in cluster.nodes:
            node.env |= key.env | SHORT_LOG

    with run_cluster(tmp_path, ALL_ROLES, request.getfixturevalue("_servers"), prepare, patient=False) as cluster:
        cluster.settle_channels()
        owner = cluster.owner()
        others = [node for node in cluster.nodes if node is not owner]
        create_both(others[0])
        change(others[0])
        check(others[1], range(5, 30))
        key.revoke()
        for node in others:
            wait_until_locked(node)
        owner.kill9()
        park(others[0], others)
        key.grant()
        for node in others:
            check(node, range(5, 30))
        assert not markers.leaks(tmp_path)
