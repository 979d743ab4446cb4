"""The hits of a search depend on the rows and the request: not on earlier callers, restarts, memory or the cache."""

import pytest
import same_hits
from pymilvus import MilvusClient
from s3 import S3

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(300)]


@pytest.fixture
def s3(tmp_path):
    """A bucket, because the files of a folder are never read by ranges."""
    server = S3(tmp_path)
    try:
        yield server.start()
    finally:
        server.stop()


def test_hits_are_the_same_after_other_callers_and_a_restart_and_with_little_memory(s3, start_server):
    server = start_server(env=s3.env() | same_hits.ENV | {"HOLDFAST_CPU_THREADS": "3"})
    client = MilvusClient(server.uri)
    same_hits.create(client)
    expected = same_hits.answers(client)
    same_hits.check_hard(client, expected)

    same_hits.call_as_others(client)
    same_hits.check([client], expected, "after other callers", in_parts=True)
    same_hits.check_pages([client])

    for when, env in (("after a restart", {}), ("with little memory", same_hits.FRUGAL)):
        # A server that stops in order would flush its fresh rows.
        server.kill9()
        server.env |= env
        client = MilvusClient(server.start().uri, dedicated=True)
        client.load_collection(same_hits.NAME)
        same_hits.check([client], expected, when)
    assert server.metric("holdfast_storage_block_evictions_total") > 0
