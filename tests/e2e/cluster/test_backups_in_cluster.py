"""A backup of a cluster in its own object store."""

import json
from contextlib import closing

import pytest
from backups import Operator, fingerprint
from cluster import ALL_ROLES, run_cluster
from pymilvus import MilvusClient
from s3 import BUCKET
from stored_data import store

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]


@pytest.fixture
def cluster(tmp_path, _servers):
    """Three machines with all roles each."""
    with run_cluster(tmp_path, ALL_ROLES, _servers) as running:
        yield running


def test_a_cluster_is_backed_up_to_its_object_store_through_any_proxy(cluster):
    place = f"s3://{BUCKET}/backups"
    one, other = (Operator(cluster[name], place) for name in ("server-1", "server-2"))
    store(cluster["server-1"].uri)
    with closing(MilvusClient(cluster["server-3"].uri)) as client:
        before = fingerprint(client, "stored")
        one.create("b")
        client.delete("stored", filter="id % 2 == 0")
        assert "backup b is whole" in other.run("backup", "verify", "b", "--from", place)
        other.run("restore", "collection", "stored", "--from", f"{place}/b")
        assert fingerprint(client, "stored") == before

        # The bucket of the cluster keeps another one, and copies the objects of a restored collection by itself.
        assert "there are no backups" in other.run("backup", "list")
        assert json.loads(other.run("backup", "create", "own", "--json"))["bytes_copied"] == 0
        client.delete("stored", filter="id % 2 == 0")
        assert "own" in one.run("backup", "list")
        one.run("restore", "collection", "stored", "--from", "own")
        assert fingerprint(client, "stored") == before
