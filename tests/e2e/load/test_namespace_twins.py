"""Each namespace answers as a collection of its own does, wherever its rows are."""

import os
import shutil
from contextlib import closing

import pytest
from namespace_twins import LARGE, SETTINGS, SHARED, Twins
from pymilvus import DataType, MilvusClient
from s3 import S3
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(480)]

#: A run with its own seed compares each kind of key in every stage. Otherwise they share the stages, to save time.
SEED = os.environ.get("NAMESPACE_SEED")


@pytest.fixture
def bucket(tmp_path):
    s3 = S3(tmp_path).start()
    yield s3
    s3.stop()


def uses_index(client: MilvusClient, tenant: str) -> bool:
    """Whether a search uses the scalar index, which is built last."""
    explain = {"params": {"explain": True}}
    hits = client.search(SHARED, [{1: 1.0}], "n > 0", anns_field="sparse", search_params=explain, namespace=tenant)[0]
    return any("index" in step["method"] for work in hits[0]["entity"]["$explain"] for step in work["filter"])


@pytest.mark.parametrize(
    ("key_type", "spreads", "stages"),
    [
        (DataType.INT64, False, {"unflushed", "merged", "cold"}),
        (DataType.VARCHAR, True, {"flushed", "cold and changed"}),
    ],
    ids=["int", "text"],
)
def test_a_namespace_answers_as_its_own_collection(start_server, bucket, key_type, spreads, stages):
    def compare(stage: str) -> None:
        if SEED or stage in stages:
            twins.compare(stage)

    server = start_server(env=bucket.env() | SETTINGS)
    with closing(MilvusClient(server.uri)) as client:
        twins = Twins(client, int(SEED or 1), key_type, spreads=spreads)
        client.alter_collection_properties(SHARED, {"collection.autocompaction.enabled": "false"})
        twins.change()
        compare("unflushed")

        client.flush(SHARED)
        twins.change()
        compare("flushed")

        client.flush(SHARED)
        client.drop_collection_properties(SHARED, ["collection.autocompaction.enabled"])
        wait_until("the large tenant has its own indexes", lambda: uses_index(client, LARGE), 120, 0.3)
        assert not uses_index(client, "a")
        twins.change()
        compare("merged")

        # Some deletes are in a delete log, and some only in the log.
        client.flush(SHARED)
        twins.change()

    server.kill9()
    shutil.rmtree(server.data_dir / "cache")
    server.env["HOLDFAST_QUERY_NODE__WARMUP"] = "disable"
    with closing(MilvusClient(server.start().uri)) as twins.client:
        compare("cold")
        twins.change()
        twins.client.drop_partition(SHARED, "neighbour 0")
        compare("cold and changed")
        assert twins.client.list_partitions(SHARED) == [*twins.twins, *(f"neighbour {n}" for n in range(1, 6))]
