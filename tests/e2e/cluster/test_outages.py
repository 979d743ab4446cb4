"""One failure does not spread: while something is down, the calls that need it say so, and all others go on."""

from __future__ import annotations

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import grpc
import pytest
from cluster import run_cluster
from every_call import (
    BUCKET,
    CAUSES,
    COORDINATOR,
    ETCD,
    MODEL,
    WAIT,
    Call,
    Calls,
    in_parallel,
    rows,
)
from pymilvus import MilvusClient, MilvusException
from s3 import S3Proxy
from server import Server, wait_until
from tei_server import Models

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(300)]

#: The coordinator shares its process with all other roles.
LAYOUT = (("server", 1, "all"), *(("server", zone, "log-node,stream-node,query-node,worker,proxy") for zone in (2, 3)))
EVERY_METHOD = ("GET", "HEAD", "PUT", "POST", "DELETE")


class World:
    """A cluster and a standalone server, with one S3 server and one model server."""

    def __init__(self, cluster, standalone, bucket, models, folder):
        self.cluster, self.bucket, self.models = cluster, bucket, models
        self.clients = [MilvusClient(node.uri) for node in cluster.nodes]
        self.in_cluster = Calls(cluster["server-2"], folder / "cluster")
        self.in_standalone = Calls(standalone, folder / "standalone")

    def both(self):
        """The calls of each deployment, with a client of each of its proxies."""
        return [(self.in_cluster, self.clients), (self.in_standalone, [self.in_standalone.client])]

    @contextmanager
    def bucket_refusing(self, *methods, path=""):
        self.bucket.unavailable_for, self.bucket.unavailable_path = methods, path
        try:
            yield
        finally:
            self.bucket.unavailable_for = ()


@pytest.fixture(scope="module")
def world(tmp_path_factory, _servers):
    folder = tmp_path_factory.mktemp("outages")
    files = folder / "files"
    for name in ("cluster", "standalone"):
        (files / name).mkdir(parents=True)
    proxies = []

    def settings(cluster, name):
        own = {"HOLDFAST_IMPORT__LOCATION": str(files / name), "HOLDFAST_STORE__S3__RETRIES_MAX": "1"}
        return cluster.s3.behind(proxies[0]) | models.env("3s") | own

    def prepare(cluster):
        proxies.append(S3Proxy(cluster.s3))
        for node in cluster.nodes:
            node.env |= settings(cluster, "cluster") | {"HOLDFAST_ETCD__OPERATION_TIMEOUT": "3s"}

    with Models() as models, run_cluster(folder, LAYOUT, _servers, prepare) as cluster:
        env = cluster.s3.env() | settings(cluster, "standalone")
        cluster.s3.client().create_bucket(Bucket="standalone")
        env["HOLDFAST_STORE__S3__BUCKET"] = "standalone"
        standalone = Server(folder / "standalone", folder / "standalone.log", env=env).start(90)
        _servers.append(standalone)
        try:
            yield World(cluster, standalone, proxies[0], models, files)
        finally:
            _servers.remove(standalone)
            standalone.kill9()
            proxies[0].stop()


def error_of(call: Call, client: MilvusClient) -> str:
    """What the call fails with; empty if it succeeds."""
    try:
        call.run(client)
    except (MilvusException, grpc.RpcError, AssertionError, RuntimeError) as error:
        return f"{type(error).__name__}: {error}"
    return ""


def check_goes_on(calls: list[Call], clients: list[MilvusClient]) -> None:
    """Makes each call through each client."""
    errors = {(call.name, at): error_of(call, client) for at, client in enumerate(clients) for call in calls}
    assert {call: error for call, error in errors.items() if error} == {}


def check_outage(down: str, outage, deployments) -> None:
    """Makes every call during an outage, and afterwards those that failed."""
    steady, once = [], []
    for calls, clients in deployments:
        every = calls.of_rows() + calls.of_definitions()
        steady.append(([call for call in every if call.repeats and down not in call.needs], clients))
        others = [call for call in every if not call.repeats or down in call.needs]
        once += [(call, clients[at % len(clients)]) for at, call in enumerate(others)]
    with ThreadPoolExecutor(len(once)) as pool, outage:
        made = [pool.submit(error_of, call, client) for call, client in once]
        # While those wait, and after they have failed.
        in_parallel(*(lambda each=each: check_goes_on(*each) for each in steady))
        errors = [result.result() for result in made]
        in_parallel(*(lambda each=each: check_goes_on(*each) for each in steady))
    outcomes = list(zip(once, errors, strict=True))

    def is_right(call, error):
        return CAUSES[down] in error if down in call.needs else not error

    assert [(call.name, error) for (call, _), error in outcomes if not is_right(call, error)] == []
    # Many of them would be refused now if they had left something behind.
    in_parallel(*(lambda call=call, client=client: call.run(client) for (call, client), error in outcomes if error))
    for calls, _ in deployments:
        calls.wait_for_jobs()


def test_without_etcd(world):
    @contextmanager
    def outage():
        world.cluster.settle_channels()
        world.cluster.etcd.stop()
        try:
            # More keys than a block of ids has without a reserve.
            world.clients[1].insert("generated", rows(range(10_001), without="id"), **WAIT)
            yield
        finally:
            world.cluster.etcd.start()
            world.cluster.start_missing()

    check_outage(ETCD, outage(), world.both()[:1])


def test_with_a_bucket_that_refuses_everything(world):
    check_outage(BUCKET, world.bucket_refusing(*EVERY_METHOD), world.both())


def test_with_a_silent_bucket(world):
    @contextmanager
    def outage():
        os.kill(world.cluster.s3.process.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(world.cluster.s3.process.pid, signal.SIGCONT)

    check_outage(BUCKET, outage(), world.both())


def test_a_definition_that_reaches_etcd_but_not_the_bucket_stops_no_other_call(world):
    def check(calls, clients):
        # The second call finds the partition in etcd, and must not acknowledge it either.
        for _ in range(2):
            with pytest.raises(MilvusException, match=CAUSES[BUCKET]):
                clients[-1].create_partition("written", "unmirrored", **WAIT)
        check_goes_on(calls.of_rows(), clients)

    before = world.cluster.s3.names("catalog/")
    # The history of the recovery window is written before etcd, and the mirror after it.
    with world.bucket_refusing("PUT", path="/catalog/"):
        in_parallel(*(lambda each=each: check(*each) for each in world.both()))
    wait_until("it is mirrored without another call", lambda: set(world.cluster.s3.names("catalog/")) - set(before))
    for _, clients in world.both():
        clients[0].create_partition("written", "unmirrored", **WAIT)


def test_with_a_silent_model_server(world):
    check_outage(MODEL, world.models.silent(), world.both())


def test_without_a_coordinator(world):
    @contextmanager
    def outage():
        world.cluster["server-1"].stop(timeout=60)
        try:
            yield
        finally:
            world.cluster.start_missing()

    check_outage(COORDINATOR, outage(), [(world.in_cluster, world.clients[1:])])
