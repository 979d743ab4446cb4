"""Rows that nobody has flushed come back from the archive when the machine is lost."""

import shutil
import time
from contextlib import closing

import pytest
from pymilvus import MilvusClient
from recovery import Ledger, archive_lag, keys, wait_for_archive
from s3 import BUCKET, S3, S3Proxy
from server import run_holdfast, wait_until

pytestmark = [pytest.mark.process]


@pytest.fixture
def bucket(tmp_path):
    """A proxy in front of an S3 server, and the settings that use it."""
    s3 = S3(tmp_path).start()
    proxy = S3Proxy(s3)
    yield proxy, s3.env() | s3.behind(proxy)
    proxy.stop()
    s3.stop()


def test_every_row_older_than_the_lag_is_back_after_each_loss(bucket, start_server):
    proxy, env = bucket

    def lose(server):
        """Kills the server and deletes its directory. Returns what `bootstrap` says when it makes it again."""
        server.kill9()
        shutil.rmtree(server.data_dir)
        words = ("bootstrap", "--from", f"s3://{BUCKET}", "--data-dir", str(server.data_dir), "--assume-dead")
        done = run_holdfast(*words, env=env, timeout=60)
        assert done.returncode == 0, done.stderr
        return done.stdout

    server = start_server(env=env)
    with closing(MilvusClient(server.uri)) as client:
        books, idle = Ledger(client, "books"), Ledger(client, "idle")
        idle.write(client)
        # While the bucket takes nothing, writes go on and the lag grows.
        proxy.unavailable_for = ("PUT",)
        books.write(client)
        wait_until("the lag grows", lambda: archive_lag(server) > 0.2)
        assert 'holdfast_stream_archive_lag_seconds{channel="0"}' in server.get("/metrics")[1]
        proxy.unavailable_for = ()
        wait_for_archive(server)
        for _ in range(5):
            books.write(client)
        archived = time.time() - archive_lag(server) - 0.001
    report = lose(server)
    with closing(MilvusClient(server.start().uri)) as client:
        rows = len(keys(client, "books"))
        assert rows >= sum(at < archived for at in books.acknowledged) >= 10
        books.check(client, report, rows)
        idle.check(client, report, 10)
        client.delete("books", ids=[0])
        wait_for_archive(server)
    # The second loss needs the archives of both servers.
    assert "gap" not in lose(server)
    with closing(MilvusClient(server.start().uri)) as client:
        assert keys(client, "books") == list(range(1, rows))
        assert keys(client, "idle") == list(range(10))
