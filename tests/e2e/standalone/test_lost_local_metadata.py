"""A standalone server that has lost its metadata is bootstrapped, and nothing that was acknowledged is missing."""

import shutil
from contextlib import closing

import pytest
from catalog_sample import FLUSHED, check_usable, define, definitions, insert, rows
from pymilvus import MilvusClient
from recovery import NO_ARCHIVE
from server import run_holdfast

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]


def test_a_standalone_server_bootstraps_lost_metadata(start_server, tmp_path):
    server = start_server()
    file = server.data_dir / "meta.redb"
    old = tmp_path / "old.redb"
    server.stop()
    shutil.copy(file, old)
    server.start()
    with closing(MilvusClient(server.uri)) as client:
        define(client)
        expect = (definitions(client), rows(client))
    server.kill9()
    file.unlink()
    server.start()
    assert "the metadata were bootstrapped" in server.tail()
    with closing(MilvusClient(server.uri)) as client:
        check_usable(client, expect)
    # A copy from before anything was defined comes back.
    server.kill9()
    shutil.copy(old, file)
    server.start()
    with closing(MilvusClient(server.uri)) as client:
        check_usable(client, expect)


def test_a_directory_is_made_from_objects_alone(start_server, tmp_path):
    server = start_server(env=NO_ARCHIVE)
    with closing(MilvusClient(server.uri)) as client:
        define(client)
        expect = rows(client)
    server.kill9()
    new = tmp_path / "new"
    # As in a pod: before every start, and without a temporary folder.
    words = ("bootstrap", "--from", str(server.data_dir / "objects"), "--data-dir", str(new), "--if-empty")
    done, again = (run_holdfast(*words, env={"TMPDIR": str(tmp_path / "none")}, timeout=60) for _ in range(2))
    assert again.returncode == 0 and "nothing is bootstrapped" in again.stdout, again.stderr
    assert done.returncode == 0, done.stderr
    assert "what was only in the log of the old server is missing" in done.stdout
    copy = start_server(data_dir=new, name="copy")
    with closing(MilvusClient(copy.uri)) as client:
        kept = rows(client)
        assert [row for row in kept if row[0]] == [row for row in expect if 0 < row[0] < FLUSHED]
        insert(client, [20_000])
        assert len(rows(client)) == len(kept) + 1
