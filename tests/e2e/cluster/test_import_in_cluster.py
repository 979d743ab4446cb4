"""A bulk import survives the loss of its coordinator, and searches survive `import --replace`."""

import json

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from bulk_import import count
from cluster import SEPARATE_ROLES, run_cluster
from expect import PARAMETER, refused
from pymilvus import MilvusClient
from s3 import BUCKET
from server import wait_until
from syncing import replace_beside_searches

pytestmark = pytest.mark.process


@pytest.fixture
def cluster(tmp_path, _servers):
    """A cluster that imports files from its own bucket."""

    def allow(cluster):
        for node in cluster.nodes:
            node.env["HOLDFAST_IMPORT__LOCATION"] = f"s3://{BUCKET}/imports"

    with run_cluster(tmp_path, SEPARATE_ROLES, _servers, allow) as running:
        yield running


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_the_next_coordinator_goes_on_with_an_import_from_a_bucket(cluster, tmp_path):
    rows = 20_000
    client = MilvusClient(cluster.with_role("proxy")[0].uri)
    client.create_collection(
        "c", dimension=64, auto_id=True, metric_type="L2", consistency_level="Strong", num_shards=2
    )
    vectors = np.full((rows, 64), 0.5, dtype=np.float32)
    table = pa.table({"vector": list(vectors), "$meta": [json.dumps({"n": i}) for i in range(rows)]})
    pq.write_table(table, tmp_path / "many.parquet", compression="zstd")
    cluster.s3.client().upload_file(str(tmp_path / "many.parquet"), BUCKET, "imports/many.parquet")
    connection = client._get_connection()
    with refused(PARAMETER, "imports/"):
        connection.do_bulk_insert("c", "", ["catalog/many.parquet"])
    task = connection.do_bulk_insert("c", "", ["imports/many.parquet"])
    cluster.active_coordinator().kill9()

    def is_completed():
        state = connection.get_bulk_insert_state(task)
        assert state.state_name != "Failed", state
        return state.state_name == "Completed"

    wait_until("the import is completed", is_completed, 120)
    assert count(client, "c") == rows
    found = client.query("c", filter=f"n >= {rows - 5_000}", output_fields=["n"])
    assert sorted(one["n"] for one in found) == list(range(rows - 5_000, rows))


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_no_search_fails_while_a_collection_is_replaced(cluster, tmp_path):
    proxies = cluster.with_role("proxy")
    replace_beside_searches(proxies[0], proxies, tmp_path)
