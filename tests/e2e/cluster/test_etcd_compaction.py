"""An etcd that lets only root compact, as its releases from 3.4.42, 3.5.28 and 3.6.9 on do."""

from __future__ import annotations

import json
import re
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from cluster import Cluster
from server import free_port, wait_until

pytestmark = pytest.mark.process


class OnlyRootCompacts(grpc.GenericRpcHandler):
    """Passes calls on to an etcd, and refuses compactions in its words."""

    def __init__(self, channel: grpc.Channel):
        self.channel = channel

    def service(self, details):
        def forward(requests, context):
            if details.method == "/etcdserverpb.KV/Compact":
                context.abort(grpc.StatusCode.PERMISSION_DENIED, "etcdserver: permission denied")
            answers = self.channel.stream_stream(details.method)(requests)
            context.add_callback(answers.cancel)
            try:
                yield from answers
            except grpc.RpcError as error:
                context.abort(error.code(), error.details())

        return grpc.stream_stream_rpc_method_handler(forward)


@pytest.fixture
def coordinator(tmp_path, _servers):
    """A coordinator that reaches etcd as a user who is not root, and the etcd."""
    cluster = Cluster(tmp_path, (("coordinator", 1, "coordinator"),))
    (node,) = cluster.nodes
    node.etcd = f"http://127.0.0.1:{free_port()}"
    node.env |= {"HOLDFAST_ETCD__COMPACTION_RETENTION": "1s"}
    _servers.append(node)
    with grpc.insecure_channel(cluster.etcd.endpoint.removeprefix("http://")) as channel:
        front = grpc.server(ThreadPoolExecutor(64), [OnlyRootCompacts(channel)])
        front.add_insecure_port(node.etcd.removeprefix("http://"))
        try:
            cluster.etcd.start()
            cluster.s3.start()
            front.start()
            yield node.start(90), cluster.etcd
        finally:
            _servers.remove(node)
            cluster.stop()
            front.stop(0).wait()


def test_history_that_nobody_compacts_is_reported_with_the_remedy(coordinator):
    node, etcd = coordinator

    def is_denied(value):
        return re.search(rf"^holdfast_meta_etcd_compaction_denied {value}$", node.get("/metrics")[1], re.MULTILINE)

    def ask(call, request):
        with urllib.request.urlopen(f"{etcd.endpoint}/v3/kv/{call}", json.dumps(request).encode(), 30) as answer:
            return json.load(answer)

    def compacts_itself():
        ask("compaction", {"revision": ask("put", {"key": "YQ=="})["header"]["revision"]})
        return is_denied(0)

    wait_until("the metric says so", lambda: is_denied(1))
    wait_until("the log has the remedy", lambda: re.search("ERROR.*--auto-compaction-retention", node.tail(1000)))
    wait_until("an etcd that compacts itself is left alone", compacts_itself, interval=0.1)
