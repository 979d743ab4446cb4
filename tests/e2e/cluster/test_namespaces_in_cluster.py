"""Namespaces keep apart on their way between processes."""

import json
from contextlib import closing

import pytest
from backups import Operator, moment
from cluster import ALL_ROLES, run_cluster
from namespace_twins import SHARED, Twins
from pymilvus import DataType, MilvusClient
from rest_rows import call
from server import wait_until
from tenant_notes import contents, create, put

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(480)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, _servers):
    with run_cluster(tmp_path_factory.mktemp("cluster"), ALL_ROLES, _servers) as running:
        yield running


def test_a_namespace_answers_as_its_own_collection(cluster):
    with (
        closing(MilvusClient(cluster.nodes[0].uri)) as one,
        closing(MilvusClient(cluster.nodes[1].uri)) as other,
    ):
        twins = Twins(one, 2, DataType.INT64)
        one.flush(SHARED)
        twins.change()
        one.drop_partition(SHARED, "neighbour 0")
        twins.client = other
        twins.compare("cluster")
        assert other.list_partitions(SHARED) == [*twins.twins, *(f"neighbour {n}" for n in range(1, 6))]


def test_the_tools_act_on_one_namespace(cluster, tmp_path):
    client = MilvusClient(cluster.nodes[0].uri, dedicated=True)
    run = Operator(cluster.nodes[2], tmp_path).run
    tenants = ["acme", "globex", "zoë"]
    create(client, "notes")
    for tenant in tenants:
        put(client, "notes", tenant, [1, 2], tenant)
    client.flush("notes")
    first = contents(client, "notes")
    run("backup", "create", "nightly", "--collection", "notes")
    then = moment(client)
    for tenant in tenants:
        put(client, "notes", tenant, [2, 3], "spoilt")
    client.drop_partition("notes", "globex")
    assert run("namespaces", "notes").split() == ["acme", "zoë"]

    changes = map(json.loads, run("changes", "notes", "--since", then, "--namespace", "zoë").splitlines())
    assert [(it["namespace"], it["key"]) for it in changes if "key" in it] == [("zoë", 2), ("zoë", 3)]

    run("restore", "namespace", "notes", "acme", "--at", then)
    run("restore", "namespace", "notes", "globex", "--from", "nightly")
    file = str(tmp_path / "one.parquet")
    run("export", "notes", "--namespace", "zoë", "--at", then, "--to", file)
    run("import", file, "--collection", "notes", "--namespace", "moved")
    assert contents(client, "notes") == first | {"zoë": {1: "zoë", 2: "spoilt", 3: "spoilt"}, "moved": first["zoë"]}

    task = call(cluster.nodes[0], "collections/prewarm", collectionName="notes", namespace="acme")
    wait_until("it is warm", lambda: call(cluster.nodes[1], "collections/get_prewarm_state", **task)["progress"] == 100)
