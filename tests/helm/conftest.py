"""Fixtures: a Kubernetes control plane, machines that run its pods, buckets, and releases of the chart."""

import logging
import os
import urllib.request

import pytest
from control_plane import ControlPlane
from kubelet import Kubelet
from network import Network, forward
from release import S3_ADDRESS, Release
from s3 import Moto

#: Those that the files of the tiers name.
BUCKETS = ("my-backups", "my-objects", "my-objects-west", "my-second-bucket", "my-witness")

logging.getLogger("pymilvus").setLevel(logging.CRITICAL + 1)
# The tests have a network of their own, in which no proxy can be reached.
for variable in [name for name in os.environ if name.lower().endswith("_proxy")]:
    del os.environ[variable]


@pytest.fixture(scope="session")
def network(tmp_path_factory):
    """The network of all other fixtures."""
    return Network(tmp_path_factory.mktemp("network"))


@pytest.fixture(scope="session")
def api(network, tmp_path_factory):
    """The control plane."""
    plane = ControlPlane(tmp_path_factory.mktemp("control-plane"))
    try:
        yield plane.start()
    finally:
        plane.stop()


@pytest.fixture(scope="session")
def kubelet(api, network, tmp_path_factory):
    """The machines. The logs of the pods are in its folder."""
    running = Kubelet(tmp_path_factory.mktemp("pods"), api, network)
    running.start()
    yield running
    running.stopping.set()
    running.join()


@pytest.fixture(scope="session")
def s3(network, tmp_path_factory):
    """An S3 server that pods reach."""
    server = Moto(tmp_path_factory.mktemp("s3")).start()
    forward(S3_ADDRESS, lambda: [("127.0.0.1", server.port)])
    yield server
    server.stop()


@pytest.fixture
def new_release(kubelet, s3):
    """Prepares releases over empty buckets, and removes them afterwards: `new_release(namespace)`."""
    urllib.request.urlopen(f"{s3.endpoint}/moto-api/reset", b"").close()
    for bucket in BUCKETS:
        s3.client().create_bucket(Bucket=bucket)
    made = []

    def make(namespace: str) -> Release:
        made.append(Release(kubelet, namespace))
        return made[-1]

    yield make
    for release in made:
        release.kill()
        kubelet.delete_volumes(release.namespace)
