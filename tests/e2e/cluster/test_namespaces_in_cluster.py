"""Namespaces keep apart on their way between processes."""

from contextlib import closing

import pytest
from cluster import ALL_ROLES, run_cluster
from namespace_twins import SHARED, Twins
from pymilvus import DataType, MilvusClient

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(480)]


@pytest.fixture
def cluster(tmp_path, _servers):
    with run_cluster(tmp_path, ALL_ROLES, _servers) as running:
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
