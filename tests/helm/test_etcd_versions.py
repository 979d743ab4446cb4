"""The version of etcd that the chart chooses, given what the API server shows of an earlier installation."""

import itertools
import json
import os
import re

import pytest
from release import ZONES, helm
from server import PROJECT

REPOSITORY = "quay.io/coreos/etcd"
OLD, CURRENT_3_5, CURRENT_3_6 = (f"{REPOSITORY}:v{version}" for version in ("3.5.21", "3.5.33", "3.6.16"))
_numbers = itertools.count()


def image_in(manifests: str) -> str:
    """The image of etcd's container."""
    return re.search(r'- name: etcd\n +image: "(.*)"', manifests)[1]


@pytest.fixture
def choose(api):
    """Returns the chart's image or its refusal, in a namespace that has a claim, pods and a noted image as given."""

    def run(wanted: str = "", *, has_claim: bool = True, pods: tuple[str, ...] = (), noted: str = "") -> str:
        namespace = f"etcd-version-{next(_numbers)}"
        api.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}})

        def create(kind, name, **fields):
            api.create({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}, namespace)

        create("ServiceAccount", "member")
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        create("PersistentVolumeClaim", "data-holdfast-etcd-1" if has_claim else "data-other-etcd-1", spec=claim)
        for number, image in enumerate(pods):
            containers = [{"name": "mesh", "image": "mesh:3.0.0"}, {"name": "etcd", "image": image}]
            spec = {"containers": containers, "serviceAccountName": "member", "schedulerName": "none"}
            create("Pod", f"holdfast-etcd-{number}", spec=spec)
        if noted:
            create("ConfigMap", "holdfast-etcd", data={"image": noted})
        words = ("install", "--dry-run=server", "--take-ownership", "-o", "json", "-n", namespace, "holdfast")
        environment = os.environ | {"KUBECONFIG": str(api.kubeconfig)}
        done = helm(*words, tiers=ZONES, values=wanted and f"etcd.image={wanted}", env=environment)
        return done.stderr if done.returncode else image_in(json.loads(done.stdout)["manifest"])

    return run


def test_a_new_etcd_gets_3_6(choose):
    assert choose(has_claim=False) == CURRENT_3_6
    assert choose(has_claim=False, noted=OLD) == CURRENT_3_6
    assert CURRENT_3_6 in (PROJECT / "docker/cluster.yaml").read_text()


def test_an_installed_etcd_keeps_its_minor_version(choose):
    assert choose(pods=(OLD, OLD, OLD)) == CURRENT_3_5
    assert choose(pods=(CURRENT_3_5,)) == CURRENT_3_5
    assert choose(pods=(f"{REPOSITORY}:v3.6.5", CURRENT_3_5)) == CURRENT_3_6
    assert "set etcd.image" in choose(pods=(f"{REPOSITORY}:v3.7.1",))
    assert choose(OLD, pods=(OLD,)) == OLD


def test_volumes_without_pods_keep_their_minor_version(choose):
    assert choose() == CURRENT_3_5
    assert choose(noted=CURRENT_3_6) == CURRENT_3_6


def test_without_an_api_server_the_chart_expects_data_of_3_5():
    assert image_in(helm("template", "holdfast", tiers=ZONES).stdout) == CURRENT_3_5


def test_only_the_upgrades_that_etcd_supports_are_allowed(choose):
    assert f"first upgrade with etcd.image={CURRENT_3_5}" in choose(CURRENT_3_6, pods=(CURRENT_3_5, OLD))
    assert "one minor version" in choose(f"{REPOSITORY}:v3.7.1", pods=(CURRENT_3_5,))
    assert choose(CURRENT_3_6, pods=(CURRENT_3_5,)) == CURRENT_3_6
    assert choose("mirror/etcd:ours", pods=(OLD,)) == "mirror/etcd:ours"


@pytest.mark.parametrize(
    ("image", "prefix"),
    [(OLD, "--experimental-"), ("etcd@sha256:37", "--experimental-"), ("mirror:5000/etcd:3.7.1-0", "--")],
)
def test_each_version_gets_flags_that_it_knows(image, prefix):
    rendered = helm("template", "holdfast", tiers=ZONES, values=f"tls.enabled=true,etcd.image={image}")
    assert f"{prefix}peer-skip-client-san-verification" in rendered.stdout, rendered.stderr
