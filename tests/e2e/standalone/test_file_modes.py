"""Other users of the machine can read nothing of a new data directory, and go on reading an old one."""

import contextlib
import os
import stat

import pytest
from pymilvus import MilvusClient
from server import run_holdfast

pytestmark = pytest.mark.process


@pytest.fixture(autouse=True)
def usual_umask():
    """The umask of most systems, which lets everybody read new files."""
    before = os.umask(0o022)
    yield
    os.umask(before)


def open_to_others(folder) -> list[str]:
    """The folder and all in it for which other users have any permission."""
    return [str(path) for path in (folder, *folder.rglob("*")) if path.lstat().st_mode & stat.S_IRWXO]


def fill(server) -> None:
    with contextlib.closing(MilvusClient(server.uri)) as client:
        client.create_collection("books", dimension=2)
        client.insert("books", [{"id": 1, "vector": [1, 0]}])
        client.flush("books")


@pytest.mark.parametrize("exists", [False, True])
def test_new_data_and_its_copies_are_closed(start_server, tmp_path, exists):
    data, objects, backups, restored = (tmp_path / name for name in ("data", "objects", "backups", "restored"))
    if exists:
        data.mkdir()
    server = start_server(data_dir=data, env={"HOLDFAST_STORE__PATH": str(objects)})
    # The next start must remember it.
    fill(server.restart())
    for command in (
        ("backup", "create", "all", "--to", str(backups), "--server", server.grpc_address),
        ("bootstrap", "--from", str(backups / "all"), "--data-dir", str(restored)),
    ):
        done = run_holdfast(*command, timeout=120)
        assert done.returncode == 0, done.stderr
    server.stop()
    for folder in (data, objects, backups, restored):
        assert open_to_others(folder) == []


def test_an_open_data_directory_stays_open(start_server, tmp_path):
    server = start_server()
    server.stop()
    for path in (server.data_dir, server.data_dir / "LOCK"):
        path.chmod(path.stat().st_mode | stat.S_IROTH)
    fill(server.start())
    server.stop()
    assert str(server.data_dir) in open_to_others(server.data_dir)
    assert open_to_others(server.data_dir / "objects" / "data")
