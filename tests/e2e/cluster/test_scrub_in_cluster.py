"""A cluster repairs a damaged object from the cache of a node."""

import re
from contextlib import closing

import pytest
from cluster import run_cluster
from pymilvus import MilvusClient
from s3 import BUCKET
from scrubbing import fill, nearest, scrub
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


def test_a_cluster_repairs_its_bucket_from_the_cache_of_a_query_node(tmp_path, request):
    layout = (
        *(("log", n, "log-node") for n in (1, 2, 3)),
        ("a", 1, "coordinator,stream-node,worker"),
        ("b", 1, "proxy,query-node"),
    )
    with (
        run_cluster(tmp_path, layout, request.getfixturevalue("_servers")) as cluster,
        closing(MilvusClient(cluster.with_role("proxy")[0].uri)) as client,
    ):
        fill(client, "books")
        # Until then the stream-node answers from memory, and the cache may be empty.
        log = cluster["b-1"].log
        wait_until("the segment is served", lambda: re.search(r"serving .*segments=1 ", log.read_text()), timeout=120)
        assert nearest(client, "books") == [7, 8]
        bucket = cluster.s3.client()
        (name,) = (it for it in cluster.s3.names() if "/vector-" in it)
        original = bucket.get_object(Bucket=BUCKET, Key=name)["Body"].read()
        bucket.put_object(Bucket=BUCKET, Key=name, Body=bytes(len(original)))
        assert scrub(cluster.with_role("proxy")[0], "--repair")[0] == 0
        assert bucket.get_object(Bucket=BUCKET, Key=name)["Body"].read() == original
        assert scrub(cluster.with_role("proxy")[0]) == (0, [])
