"""The Python package: servers that a program starts, and that end with it."""

import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from pymilvus import MilvusClient
from server import PROJECT, find_binary

pytestmark = pytest.mark.process

PACKAGE = PROJECT / "deploy" / "python" / "src"


def disk_bytes(folder: Path) -> int:
    return sum(path.lstat().st_blocks * 512 for path in folder.rglob("*"))


def test_data_outlives_the_server_and_small_data_takes_little_room(holdfast, tmp_path):
    folder = tmp_path / "data"
    for start in range(3):
        with holdfast.Server(folder) as server:
            client = MilvusClient(server.uri)
            if start == 0:
                client.create_collection("books", dimension=2, consistency_level="Strong")
            client.insert("books", [{"id": start, "vector": [0.5, start]}])
            found = client.query("books", filter="", output_fields=["count(*)"])
            assert found[0]["count(*)"] == start + 1
            client.close()
    assert disk_bytes(folder) < 5_000_000
    with pytest.raises(holdfast.ServerError, match="not running"):
        _ = server.uri


def test_a_server_ends_with_its_program_even_if_that_is_killed(holdfast, tmp_path):
    program = f"""
import holdfast
server = holdfast.Server({str(tmp_path / "data")!r}).start()
print(server._process.pid, flush=True)
input()
"""
    environment = {**os.environ, "PYTHONPATH": str(PACKAGE)}
    with subprocess.Popen(
        [sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment, text=True
    ) as parent:
        server = int(parent.stdout.readline())
        # Opened before the kill, so that the number cannot mean another process by then.
        process = os.pidfd_open(server)
        parent.send_signal(signal.SIGKILL)
        parent.wait()
    # The file descriptor becomes readable when the process ends.
    import select

    try:
        ready, _, _ = select.select([process], [], [], 60)
        assert ready, "the server goes on without its program"
    finally:
        os.close(process)
    # It has released its data: another one can start.
    with holdfast.Server(tmp_path / "data"):
        pass


def test_clients_and_commands_connect_through_a_unix_socket(holdfast):
    # The path of a socket has at most 107 bytes, and those of pytest are long.
    with tempfile.TemporaryDirectory(prefix="a b%20") as folder:
        socket = Path(folder) / "grpc@localhost"
        with holdfast.Server(folder, unix_socket=True) as server:
            assert server.uri.startswith("unix:")
            client = MilvusClient(server.uri)
            client.create_collection("books", dimension=2, consistency_level="Strong")
            client.insert("books", [{"id": 1, "vector": [0.5, 1.0]}])
            client.close()
            backup = [find_binary(), "backup", "create", "first", "--server", f"unix:{socket}"]
            subprocess.run(backup, check=True, env=holdfast.binary.environment())
            server._process.kill()
        assert socket.is_socket(), "a server that is killed leaves it"
        with holdfast.Server(folder, unix_socket=True) as server:
            assert MilvusClient(server.uri).query("books", ids=[1], output_fields=["id"]) == [{"id": 1}]
        assert not socket.exists()


def test_a_second_server_of_a_folder_is_refused_and_changes_nothing(holdfast, tmp_path):
    with holdfast.Server(tmp_path / "data") as first:
        logged = first.log_path.read_text()
        with pytest.raises(holdfast.ServerError, match="in use by another server"):
            holdfast.Server(tmp_path / "data").start()
        assert logged and first.log_path.read_text().startswith(logged)
        assert MilvusClient(first.uri).list_collections() == []


def test_a_client_of_a_local_file_gets_a_server(holdfast, tmp_path, monkeypatch):
    monkeypatch.delitem(sys.modules, "milvus_lite", raising=False)
    monkeypatch.delitem(sys.modules, "milvus_lite.server_manager", raising=False)
    holdfast.replace_milvus_lite()
    from milvus_lite.server_manager import server_manager_instance as servers

    path = str(tmp_path / "my.db")
    client = MilvusClient(path)
    client.create_collection("books", dimension=2, consistency_level="Strong")
    client.insert("books", [{"id": 1, "vector": [0.5, 1.0]}])
    # A second client of the same path shares the server.
    assert MilvusClient(path).query("books", ids=[1], output_fields=["id"]) == [{"id": 1}]
    assert servers.start_and_get_uri(path) == servers.start_and_get_uri(path)
    servers.release_server(path)


def test_folders_of_other_programs_and_failed_starts_are_reported(holdfast, tmp_path):
    foreign = tmp_path / "lite.db"
    foreign.mkdir()
    (foreign / "manifest.json").write_text("{}")
    with pytest.raises(holdfast.ServerError, match="files of another program"):
        holdfast.Server(foreign).start()
    assert [path.name for path in foreign.iterdir()] == ["manifest.json"]

    server = holdfast.Server(tmp_path / "data", settings={"HOLDFAST_CHANNELS": "0"})
    with pytest.raises(holdfast.ServerError, match="channels: 0 is not in"):
        server.start()
    # The folder is as good as new.
    with holdfast.Server(tmp_path / "data"):
        pass


def test_the_password_that_the_server_makes_for_root_is_shown(holdfast, tmp_path, capsys):
    with holdfast.Server(tmp_path / "data", settings={"auth.enabled": True}) as server:
        shown = capsys.readouterr().err
        password = shown.split("with the password ")[1].split(".")[0]
        assert MilvusClient(server.uri, token=f"root:{password}").list_collections() == []


def test_a_new_folder_is_closed_to_other_users(holdfast, tmp_path):
    with holdfast.Server(tmp_path / "books") as server:
        assert server.path.stat().st_mode & 0o007 == 0


@pytest.mark.parametrize("folder", [".", "deploy/python"])
def test_pip_without_rust_is_told_how_the_package_is_built(folder, tmp_path):
    pip = (sys.executable, "-m", "pip", "wheel", "--no-build-isolation", "--no-index", "--wheel-dir", tmp_path)
    # Without Rust, because with it pip may compile the server.
    done = subprocess.run(
        [*pip, PROJECT / folder], env={"PATH": str(tmp_path)}, capture_output=True, text=True, check=False
    )
    assert done.returncode != 0
    assert "scripts/package wheel" in done.stderr and "Traceback" not in done.stderr
