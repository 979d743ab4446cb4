"""Writes the archives of a release to `tests/released/`: `HOLDFAST_BIN=… tests/e2e/run tools/pack_release.py COMMIT`."""

import subprocess
import sys
import tempfile
from pathlib import Path

import stored_data
import stored_tenants
import stored_texts
from cluster import ALL_ROLES, run_cluster, share_folder
from server import PROJECT, Server, run_holdfast

#: Indexes are built even for these few rows.
INDEXES = {"HOLDFAST_COORDINATOR__INDEX_ROWS_MIN": "1"}


def store(uri: str) -> None:
    """Stores all parts of the data."""
    stored_data.store(uri)
    stored_texts.store(uri)
    stored_tenants.store(uri)


def pack(name: str, folder: Path, *entries: str) -> None:
    """Packs entries of a folder, without the zeros of preallocated files."""
    subprocess.run(
        ["find", *entries, "-type", "f", "-size", "+0", "-execdir", "fallocate", "-d", "{}", ";"],
        cwd=folder,
        check=True,
    )
    archive = PROJECT / "tests" / "released" / f"{name}.tar.xz"
    subprocess.run(["tar", "-cS", "-I", "xz -9e", "-f", archive, *entries], cwd=folder, check=True)


def standalone_and_backup(folder: Path, commit: str) -> None:
    """The data directory of a server that was killed, and a place with a backup of it."""
    server = Server(folder / "data", folder / "log", env=INDEXES).start()
    try:
        store(server.uri)
        backup = ("backup", "create", "all", "--to", str(folder / "backups"), "--server", server.grpc_address)
        run_holdfast(*backup, timeout=120).check_returncode()
    finally:
        server.kill9()
    pack(f"standalone-{commit}", server.data_dir, ".")
    pack(f"backup-{commit}", folder / "backups", ".")


def cluster(folder: Path, commit: str) -> None:
    """What is left of a cluster whose processes were killed."""

    def prepare(cluster):
        share_folder(cluster)
        for node in cluster.nodes:
            node.env |= INDEXES

    with run_cluster(folder, ALL_ROLES, [], prepare, patient=False) as running:
        store(running.nodes[0].uri)
        for node in running.nodes:
            node.kill9()
        running.etcd.stop()
        pack(f"cluster-{commit}", folder, "etcd", "objects", *(node.name for node in running.nodes))


if __name__ == "__main__":
    for make in (standalone_and_backup, cluster):
        with tempfile.TemporaryDirectory() as scratch:
            make(Path(scratch), sys.argv[1])
