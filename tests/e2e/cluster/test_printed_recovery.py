"""The command that the verdict prints rebuilds the same kind of deployment, and works as it is printed."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from backups import Operator
from cluster import ALL_ROLES, Cluster, run_cluster, share_folder
from rest_rows import create, put, rows
from second_bucket import LOCATION, wait_for_second
from server import run_holdfast, wait_until
from verdict import printed_command, wait_until_safe

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

STORE = "HOLDFAST_STORE__PATH"
ROWS = dict.fromkeys(range(50), "first")


@pytest.fixture
def servers(_servers):
    return _servers


def fill(server) -> Operator:
    create(server)
    put(server, ROWS, "first")
    return Operator(server, None)


def back_up(operator: Operator, backup: Path) -> None:
    operator.run("backup", "create", str(backup))
    operator.run("backup", "verify", str(backup), "--restore")


def write_settings(file: Path, settings: dict) -> Path:
    file.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
    return file


def lose(cluster: Cluster, next_store: Path) -> None:
    """Destroys the disks, the etcd and the store of a cluster, and starts an empty etcd."""
    cluster.stop()
    shutil.rmtree(cluster.s3.path)
    for node in cluster.nodes:
        node.env |= {STORE: str(next_store), LOCATION: ""}
    cluster.etcd.start()


@pytest.mark.slow
def test_a_cluster_comes_back_from_a_backup(tmp_path, servers):
    with run_cluster(tmp_path, ALL_ROLES, servers, share_folder) as cluster:
        operator = fill(cluster.nodes[0])
        back_up(operator, tmp_path / "the backups" / "nightly")
        safe = wait_until_safe(operator.run)

        lose(cluster, tmp_path / "new-objects")
        cluster.start_missing()
        done = run_holdfast(*printed_command(safe, NEW_CLUSTER=cluster.nodes[1].grpc_address), timeout=200)
        assert done.returncode == 0, done.stderr + done.stdout
        assert rows(cluster.nodes[2]) == ROWS


@pytest.mark.slow
def test_a_cluster_comes_back_from_its_second_bucket(tmp_path, servers):
    second = tmp_path / "second"

    def prepare(cluster):
        share_folder(cluster)
        for node in cluster.nodes:
            node.env[LOCATION] = str(second)

    with run_cluster(tmp_path, ALL_ROLES, servers, prepare) as cluster:
        node = cluster.nodes[0]
        operator = fill(node)
        wait_for_second(cluster.nodes, second)
        safe = wait_until_safe(operator.run)

        lose(cluster, second)
        settings = {
            "roles": ["all"],
            "node": node.name,
            "zone": node.zone,
            "data_dir": str(node.data_dir),
            "etcd.endpoints": [cluster.etcd.endpoint],
            "store.path": str(second),
        }
        words = printed_command(safe, FILE=write_settings(tmp_path / "node.toml", settings))
        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(run_holdfast, *words, timeout=300)
            wait_until("it has begun", lambda: running.done() or cluster.etcd.value("cluster/era"), timeout=120)
            assert not running.done(), running.result().stderr
            cluster.start_missing()
            done = running.result()
        assert done.returncode == 0, done.stderr + done.stdout
        assert rows(cluster.nodes[2]) == ROWS


@pytest.mark.parametrize("copy", ["backup", "second_bucket"])
def test_a_standalone_server_with_a_separate_store_comes_back(start_server, tmp_path, copy):
    store, second = tmp_path / "store", tmp_path / "second"
    server = start_server(env={STORE: str(store), LOCATION: str(second) if copy == "second_bucket" else ""})
    operator = fill(server)
    if copy == "backup":
        back_up(operator, tmp_path / "backups" / "nightly")
    else:
        wait_for_second([server], second)
    safe = wait_until_safe(operator.run)
    server.kill9()
    shutil.rmtree(store)

    next_store = str(store if copy == "backup" else second)
    file = write_settings(tmp_path / "settings.toml", {"store.path": next_store})
    done = run_holdfast(*printed_command(safe, NEW_DIR=tmp_path / "new", FILE=file), timeout=120)
    assert done.returncode == 0, done.stderr + done.stdout
    assert rows(start_server(name="new", data_dir=tmp_path / "new", env={STORE: next_store})) == ROWS
