"""Writes the archives of a release to `tests/released/`: `HOLDFAST_BIN=… tests/e2e/run tools/pack_release.py COMMIT`."""

import subprocess
import sys
import tempfile
from pathlib import Path

import stored_compressed
import stored_data
import stored_divided
import stored_models
import stored_tenants
import stored_texts
from cluster import ALL_ROLES, run_cluster, share_folder
from server import PROJECT, Server, run_holdfast

#: Indexes are built even for these few rows.
INDEXES = {"HOLDFAST_COORDINATOR__INDEX_ROWS_MIN": "1"}
#: The oldest etcd that the tests run with. No etcd opens the data directory of a later version.
OLDEST_ETCD = "3.4"


def check_etcd_version() -> None:
    """Exits unless every etcd of the tests can open what the etcd on the PATH stores."""
    output = subprocess.run(["etcd", "--version"], capture_output=True, text=True, check=True).stdout
    version = output.splitlines()[0].split()[-1]
    if not version.startswith(f"{OLDEST_ETCD}."):
        sys.exit(f"etcd {OLDEST_ETCD} can't open the data of etcd {version}: put etcd {OLDEST_ETCD} first on the PATH")


def store(server: Server, objects: Path) -> None:
    """Stores the parts of the data that have segments of the usual size."""
    stored_data.store(server.uri)
    stored_texts.store(server.uri)
    stored_tenants.store(server.uri)
    stored_compressed.store(server.uri, objects)
    stored_models.store(server)


def remove_division_settings(server: Server) -> None:
    """Stops a server, which will start without the settings that keep its segments tiny."""
    server.stop()
    server.env = {name: value for name, value in server.env.items() if name not in stored_divided.ENV}


def pack(name: str, folder: Path, *entries: str) -> None:
    """Packs entries of a folder, without the zeros of preallocated files."""
    subprocess.run(
        ["find", *entries, "-type", "f", "-size", "+0", "-execdir", "fallocate", "-d", "{}", ";"],
        cwd=folder,
        check=True,
    )
    archive = PROJECT / "tests" / "released" / f"{name}.tar.xz"
    subprocess.run(["tar", "-cS", "-I", "xz -9e", "-f", archive, *entries], cwd=folder, check=True)


def standalone_and_backup(folder: Path, commit: str, env: dict[str, str]) -> None:
    """The data directory of a server that was killed, and a place with a backup of it."""
    server = Server(folder / "data", folder / "log", env=env).start()
    try:
        stored_divided.store(server.uri, server.data_dir / "objects")
        remove_division_settings(server)
        store(server.start(), server.data_dir / "objects")
        backup = ("backup", "create", "all", "--to", str(folder / "backups"), "--server", server.grpc_address)
        run_holdfast(*backup, timeout=120).check_returncode()
    finally:
        server.kill9()
    pack(f"standalone-{commit}", server.data_dir, ".")
    pack(f"backup-{commit}", folder / "backups", ".")


def cluster(folder: Path, commit: str, env: dict[str, str]) -> None:
    """What is left of a cluster whose processes were killed."""

    def prepare(cluster):
        share_folder(cluster)
        for node in cluster.nodes:
            node.env |= env

    with run_cluster(folder, ALL_ROLES, [], prepare, patient=False) as running:
        stored_divided.store(running.nodes[0].uri, folder / "objects")
        for node in running.nodes:
            remove_division_settings(node)
        running.start_missing()
        store(running.nodes[0], folder / "objects")
        for node in running.nodes:
            node.kill9()
        running.etcd.stop()
        pack(f"cluster-{commit}", folder, "etcd", "objects", *(node.name for node in running.nodes))


if __name__ == "__main__":
    check_etcd_version()
    for make in (standalone_and_backup, cluster):
        with tempfile.TemporaryDirectory() as scratch, stored_models.stalling_models(Path(scratch)) as models:
            make(Path(scratch), sys.argv[1], INDEXES | stored_divided.ENV | models)
