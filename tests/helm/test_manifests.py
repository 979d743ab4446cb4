"""What the chart renders: `helm lint` and a real API server accept it, and wrong values are refused."""

import pytest
import yaml
from control_plane import path_of
from release import ZONES, helm

EVERYTHING = (
    "tls.enabled=true,monitoring.serviceMonitor=true,monitoring.alerts=true,monitoring.labels.release=prometheus,"
    "proxy.autoscaling.enabled=true,queryNode.autoscaling.enabled=true,queryNode.volume.storageClass=fast,"
    "networkPolicy.clients[0].podSelector.matchLabels.app=shop,networkPolicy.monitoring[0].ipBlock.cidr=10.0.0.0/8,"
    "backups.claim=backups,backups.schedules.Local.cron=30 2 * * *,backups.schedules.Local.args={--no-users},"
    "imagePullSecrets[0].name=registry,priorityClassName=high,podLabels.team=search,podAnnotations.note=hello,"
    "extraEnv[0].name=A,extraEnv[0].value=b,extraVolumes[0].name=extra,extraVolumes[0].secret.secretName=extra,"
    "extraVolumeMounts[0].name=extra,extraVolumeMounts[0].mountPath=/extra,serviceAccount.annotations.role=x,"
    "etcd.nodeSelector.disk=ssd,worker.tolerations[0].operator=Exists,monitoring.tokenSecret=prometheus,"
    "encryption.secret=root-keys,ipv6=true"
)
CASES = {
    "default": ((), ""),
    "open": (("backups",), "auth.enabled=false,networkPolicy.enabled=false"),
    "standalone": (("backups", "bucket"), f"{EVERYTHING},tls.issuerRef.name=ours,tls.dnsNames={{db.example.com}}"),
    "combined": ((*ZONES, "second-bucket"), EVERYTHING),
    "separate": (ZONES, f"{EVERYTHING},mode=separate"),
    "own-etcd": (ZONES, "settings.etcd.endpoints={http://etcd:2379},tls.enabled=true,tls.certManager=false"),
    "new-server": (("backups",), f"{EVERYTHING},bootstrap.from=/backups/nightly,bootstrap.isolated=true"),
    "new-cluster": (ZONES, f"{EVERYTHING},mode=separate,bootstrap.from=s3://my-objects,bootstrap.assumeDead=true"),
    "new-member": (ZONES, "etcd.replaceLostMembers=true"),
    "primary": ((*ZONES, "standby", "synchronous"), ""),
    "standby": ((*ZONES, "standby", "standby-site", "synchronous"), ""),
}


@pytest.mark.parametrize("case", CASES)
def test_every_manifest_is_accepted(api, case):
    tiers, values = CASES[case]
    linted = helm("lint", "--strict", tiers=tiers, values=values)
    assert linted.returncode == 0, linted.stdout
    namespace = f"dry-{case}"
    # The longest name that the chart accepts.
    rendered = helm("template", "a" * 31, "--namespace", namespace, tiers=tiers, values=values)
    assert rendered.returncode == 0, rendered.stderr
    api.create_namespace(namespace)
    manifests = list(filter(None, yaml.safe_load_all(rendered.stdout)))
    assert any(manifest["kind"] == "StatefulSet" for manifest in manifests)
    for manifest in manifests:
        answer = api.send("POST", f"{path_of(manifest, namespace)}?dryRun=All&fieldValidation=Strict", manifest)
        assert answer.ok, answer.text
        # Such as a pod that the Pod Security Standard would refuse.
        assert "Warning" not in answer.headers


@pytest.mark.parametrize(
    ("tiers", "values", "problem"),
    [
        ((), "mode=combined", "a cluster needs a bucket"),
        ((), "replicas=3", "replicas"),
        ((), "standalone.volume.size=1T", "size"),
        ((), "standalone.volume.persistent=false", "persistent"),
        ((), "settings.auth.root_password=secret", "root_password"),
        ((), "backups.schedules.daily.to=/backups", "daily"),
        (ZONES, "node.replicas=2", "replicas"),
        (ZONES, "etcd.replaceLostMembers=true,etcd.replicas=1", "needs other members"),
        (ZONES, "etcd.replaceLostMembers=true,bootstrap.from=s3://my-objects", "needs a new etcd"),
        (ZONES, "zones.spread=false", "needs zones.spread"),
        (ZONES, "mode=separate,proxy.autoscaling.enabled=true,proxy.replicas=9", "maxReplicas"),
        ((), "region.standbyOf=http://east:19530", "a site needs region.name"),
        ((*ZONES, "standby", "standby-site"), "auth.existingSecret=", "logs in at its primary"),
        ((*ZONES, "standby"), "region.standbyOf=https://west:19530", "copies the schedules"),
        ((*ZONES, "standby"), "region.caSecret=", "need region.caSecret"),
        ((*ZONES, "standby", "synchronous"), "region.synchronous=wait", "can't be combined"),
    ],
)
def test_wrong_values_are_refused(tiers, values, problem):
    rendered = helm("template", "holdfast", tiers=tiers, values=values)
    assert rendered.returncode != 0
    assert problem in rendered.stderr


@pytest.mark.parametrize("vault", ["vault", "vaults.west"])
def test_only_a_kubernetes_login_to_vault_mounts_the_service_account(vault):
    for method in ("kubernetes", "approle"):
        rendered = helm("template", "holdfast", tiers=(), values=f"settings.encryption.{vault}.auth_method={method}")
        assert rendered.returncode == 0, rendered.stderr
        assert ("name: service-account, projected" in rendered.stdout) == (method == "kubernetes")
