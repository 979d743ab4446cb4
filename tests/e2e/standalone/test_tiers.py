"""`holdfast ctl check`, and what of the Helm chart can be checked without helm. `scripts/test helm` has the rest."""

import json
from contextlib import closing

import pytest
from pymilvus import MilvusClient
from server import PROJECT, run_holdfast, wait_until


@pytest.mark.process
@pytest.mark.timeout(240)
def test_the_remedies_of_a_check_lead_to_the_next_tier(start_server, tmp_path):
    server = start_server(env={"HOLDFAST_AUTH__ENABLED": "true", "HOLDFAST_AUTH__ROOT_PASSWORD": "Milvus"})
    token = tmp_path / "token"
    token.write_text("root:Milvus")
    remote = ("--server", server.grpc_address, "--token-file", str(token))

    def run(*words):
        return run_holdfast(*words, timeout=120)

    refused = run("ctl", "check", "--server", server.grpc_address)
    assert refused.returncode == 1 and "--token-file" in refused.stderr and not refused.stdout
    below = run("ctl", "check", "--expect", "backups", *remote)
    assert below.returncode == 1 and "the tier is single, which is below backups" in below.stderr
    password, schedule = (line.split("-> ")[1] for line in below.stdout.splitlines() if "-> " in line)

    with closing(MilvusClient(server.uri, token="root:Milvus")) as client:
        exec(password, {"client": client, "NEW_PASSWORD": "a long password"})
    token.write_text("root:a long password")
    add = schedule.replace("LOCATION", str(tmp_path / "backups")).split()[1:]
    assert run(*add, *remote).returncode == 0
    wait_until("it has the tier", lambda: run("ctl", "check", "--expect", "backups", *remote).returncode == 0, 120, 1)

    done = run("ctl", "check", "--json", "--http-address", f"127.0.0.1:{server.http_port}", "--token-file", str(token))
    check = json.loads(done.stdout)
    assert (check["tier"], check["findings"][0]["tier"]) == ("backups", "bucket")
    assert "folder of the backups" in check["unchecked"][0]

    # A backup in the server's own store does not outlive that store.
    own_store = ("backup", "schedule", "add", "daily", "--every", "1d", *remote)
    assert "another schedule" in run(*own_store).stderr
    assert run(*own_store, "--replace").returncode == 0
    assert "\ntier single: " in run("ctl", "check", *remote).stdout


def test_the_chart_has_the_current_alerts():
    copy = PROJECT / "deploy/helm/holdfast/files/alerts.yaml"
    original = PROJECT / "deploy/prometheus/alerts.yaml"
    assert copy.read_text() == original.read_text(), f"cp {original} {copy}"
