"""The smallest cluster survives the loss of any node. Times are printed, not asserted."""

import pytest
from cluster import ALL_ROLES, run_cluster
from cluster_load import NO_ANSWER, count, create, paused, rows
from pymilvus import MilvusClient
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(240)]


@pytest.fixture
def all_roles(tmp_path, _servers):
    """Three processes with all roles, for one test."""
    with run_cluster(tmp_path, ALL_ROLES, _servers, patient=False) as running:
        yield running


def test_of_three_nodes_with_all_roles_any_one_may_be_killed_paused_or_stopped(all_roles):
    # It comes first, so that the twelve processes of the other tests do not run beside it.
    clients = {node: MilvusClient(node.uri) for node in all_roles.nodes}
    create(clients[all_roles.nodes[0]], "c")
    written = 0
    for client in clients.values():
        client.insert("c", rows(range(written, written + 100)))
        written += 100
    assert [count(client, "c") for client in clients.values()] == [written] * 3

    owner = all_roles.owner(0)
    others = [client for node, client in clients.items() if node is not owner]
    with paused(owner):
        others[0].insert("c", rows(range(written, written + 100)), timeout=60)
        written += 100
        assert count(others[1], "c", timeout=60) == written
    # It may refuse to answer, but an old result would be a stale read.
    try:
        assert count(clients[owner], "c", timeout=10) == written
    except NO_ANSWER as refused:
        print(f"\nthe node that was paused answered: {refused}")
    all_roles.start_missing()

    for end in (lambda node: node.kill9(), lambda node: node.stop()):
        owner = all_roles.owner(0)
        end(owner)
        for node in all_roles.nodes:
            if node is not owner:
                clients[node].insert("c", rows(range(written, written + 10)), timeout=60)
                written += 10
                assert count(clients[node], "c", timeout=60) == written
        all_roles.start_missing()
    wait_until("all nodes give the same answer", lambda: [count(c, "c") for c in clients.values()] == [written] * 3)
    for client in clients.values():
        client.close()
