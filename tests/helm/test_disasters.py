"""The disaster that each tier survives, with the steps of docs/operations/kubernetes.md."""

import json
import signal
import time
from contextlib import closing

import pytest
from pymilvus import MilvusClient
from release import ZONES, Release, count, create_books, serving
from server import wait_until


def fill(release: Release, secret: str = "holdfast-auth") -> None:
    """Writes 100 flushed rows, and one that is only in the log."""
    release.wait()
    with closing(MilvusClient(**release.login(secret))) as client:
        create_books(client)
        client.insert("books", [{"id": 0, "vector": [0.0, 1.0]}])


def check_rows(release: Release, rows: int, secret: str = "holdfast-auth") -> None:
    """It has these rows, and takes one more."""
    release.wait()
    with closing(MilvusClient(**release.login(secret))) as client:
        assert count(client) == rows
        client.insert("books", [{"id": rows, "vector": [0.0, 1.0]}], timeout=120)
        assert count(client) == rows + 1


def wait_for_copies(release: Release) -> None:
    """Waits until the archive and the second bucket have what was written so far."""
    began = time.monotonic()

    def have_it():
        waited_ms, status = (time.monotonic() - began) * 1000, release.status()
        lags = [channel["archive_lag_ms"] for channel in status["channels"]]
        lags += [status.get("second_bucket", {}).get(key, 0) for key in ("lag_ms", "files_lag_ms")]
        # A lag is measured from time to time, so the first ones may be older than the write.
        return None not in lags and max(lags) + 3000 < waited_ms

    wait_until("the copies are current", have_it, 120, 2)


def test_a_server_survives_a_crash_and_with_a_backup_the_loss_of_its_volume(new_release):
    release = new_release("lost-server")
    release.apply(("backups",))
    fill(release)
    (pod,) = release.servers()
    pod.signal(signal.SIGKILL)
    wait_until("it has restarted", lambda: pod.exits and pod.is_ready, 120)
    check_rows(release, 101)
    release.run("backup", "create", "last", "--to=s3://my-backups/holdfast")
    release.lose_volumes("standalone")
    release.apply(("backups",), "bootstrap.from=s3://my-backups/holdfast/last")
    check_rows(release, 102)
    # A value that is left in does not take the next pod back to the backup.
    release.apply(("backups",), "bootstrap.from=s3://my-backups/holdfast/last,podAnnotations.restart=once")
    check_rows(release, 103)


def test_a_server_over_a_bucket_survives_the_loss_of_its_volume(new_release):
    release, tiers = new_release("lost-disk"), ("backups", "bucket")
    release.apply(tiers)
    fill(release)
    wait_for_copies(release)
    (pod,) = release.servers()
    release.lose_volumes("standalone")
    release.apply(tiers)
    wait_until("it names the remedy", lambda: "bootstrap.from" in pod.log, 120, 1)
    release.follow("bootstrap.from=s3://my-objects")
    check_rows(release, 101)


def replace_machines(release: Release, names: set[str]) -> None:
    """Follows the manual after these machines have lost their disks, and boots new ones in their place."""
    nodes, members = ([pod for pod in release.pods(kind) if pod.machine in names] for kind in ("node", "etcd"))
    for name in names:
        release.follow("kubectl delete node", {"MACHINE": name})
    for pod in members:
        release.follow("etcd.replaceLostMembers=true", {"holdfast-etcd-1": pod.name})
    for pod in nodes:
        release.follow("pod/holdfast-node-1", {"holdfast-node-1": pod.name})
    release.machines.power_on()


def new_members(release: Release) -> set[str]:
    """The machines on which etcd has joined as a new member."""
    return {pod.machine for pod in release.pods("etcd") if "joins as a new member" in pod.log}


def test_a_cluster_survives_the_loss_of_a_zone_with_its_volumes(new_release, machines):
    release = new_release("lost-zone")
    release.apply(ZONES, "tls.enabled=true")
    fill(release)
    lost = release.servers()[1]
    machines.all[lost.machine].lose_disk()
    wait_until("Kubernetes has noticed", lambda: not lost.is_ready, 180, 1)
    with closing(MilvusClient(**release.login(service="holdfast-direct"))) as client, serving(client):
        replace_machines(release, {lost.machine})
        # The new member has to vote while the other two are restarted.
        release.wait()
    assert new_members(release) == {lost.machine}
    wait_until("all log-nodes take writes", lambda: release.servers()[0].get("/readyz?restart=true")[0] == 200, 120, 1)


def test_two_lost_members_of_five_join_etcd_again(new_release, machines):
    """Before 3.5.30 and 3.6.11, etcd adds no member while another is down, so each of the two waits for the other."""
    machines.resize(5)
    release = new_release("lost-members")
    release.apply(ZONES, "etcd.replicas=5")
    fill(release)
    lost = set(machines.all) - {pod.machine for pod in release.servers()}
    for name in lost:
        machines.all[name].lose_disk()
    replace_machines(release, lost)
    check_rows(release, 101)
    assert new_members(release) == lost


def test_a_cluster_survives_the_loss_of_etcd_and_with_a_second_bucket_that_of_its_region(new_release, s3):
    release, tiers, values = new_release("lost-region"), (*ZONES, "second-bucket"), "etcd.replicas=1"
    release.apply(tiers, values)
    fill(release)
    release.lose_volumes("etcd")
    release.apply(tiers, f"{values},bootstrap.from=s3://my-objects")
    check_rows(release, 101)

    wait_for_copies(release)
    release.lose_volumes("etcd", "node")
    store = s3.client()
    while objects := store.list_objects_v2(Bucket="my-objects").get("Contents"):
        for it in objects:
            store.delete_object(Bucket="my-objects", Key=it["Key"])
    values += ",settings.store.s3.bucket=my-second-bucket"
    release.apply(ZONES, f"{values},bootstrap.from=s3://my-second-bucket,bootstrap.assumeDead=true")
    check_rows(release, 102)


@pytest.mark.parametrize("tier", ["standby", "synchronous"])
def test_a_standby_site_survives_the_loss_of_the_primary(new_release, tier):
    east, west = new_release(f"{tier}-east"), new_release(f"{tier}-west")
    for site, own in ((east, ()), (west, ("standby-site",))):
        site.create_secret("holdfast-login", {"root-password": "a long password", "token": "root:a long password"})
        tiers = (*ZONES, "standby", *own, *["synchronous"] * (tier == "synchronous"))
        # A busy machine must not look like a lost region.
        site.apply(tiers, "settings.region.peer_timeout=10s,settings.proxy.connection_age_max=1s")
    # No load balancer gives the sites addresses of their own.
    address_of = "kubectl get service holdfast -o jsonpath={.spec.clusterIP}"
    east.api.publish({"east.example.com": east.shell(address_of), "west.example.com": west.shell(address_of)})
    authorities = "".join(site.secret("holdfast-tls", "ca.crt") for site in (east, west))
    for site in (east, west):
        site.create_secret("holdfast-sites", {"ca.crt": authorities})
        site.wait()
    for site in (east, west):
        site.wait_for_tier(tier)
    fill(east, "holdfast-login")
    check_rows(west, 101, "holdfast-login")
    east.kill()
    if tier == "standby":
        west.run("region", "failover", "--assume-dead")

    def role():
        _, text = west.servers()[0].get("/region/status?local=true", "root:a long password")
        return json.loads(text)["groups"][0]["role"]

    wait_until("the standby has taken over", lambda: role() == "primary", 180, 1)
    check_rows(west, 102, "holdfast-login")
