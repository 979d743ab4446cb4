"""The second bucket is enough for `holdfast bootstrap`, and the moments before a loss can still be restored."""

import re
import shutil
from contextlib import closing, suppress

import pytest
from backups import Operator, moment
from pymilvus import MilvusClient, MilvusException
from recovery import Ledger, keys, wait_for_archive
from s3 import S3, S3Proxy
from second_bucket import LOCATION, bootstrap, last_record, report, wait_for_second
from server import run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(400)]


def test_a_standalone_server_and_its_past_come_back_from_the_second_bucket(start_server, tmp_path):
    second, server = tmp_path / "second", start_server()
    with closing(MilvusClient(server.uri)) as client:
        books, doomed = Ledger(client, "books"), Ledger(client, "doomed")
        books.write(client)
        client.flush("books")
        doomed.write(client)
    server.stop()
    # The first store keeps no past at all.
    server.env |= {LOCATION: str(second), "HOLDFAST_RECOVERY__WINDOW": "0s"}
    operator = Operator(server.start(), None)
    wait_until("it has a base", lambda: list(second.glob("history/*/*[0-9].base")), timeout=120)
    with closing(MilvusClient(server.uri)) as client:
        books.write(client)
        operator.run("branch", "books", "branched")
        wait_until("the branch has arrived", lambda: len(list(second.glob("man/*/0"))) == 2, timeout=120)
        before_the_mistake = moment(client)
        client.delete("books", filter="id >= 5")
        client.drop_collection("doomed")
        wait_for_second([server], second)
    status = run_holdfast("ctl", "--http-address", f"127.0.0.1:{server.http_port}", "status").stdout
    assert re.search("^the second bucket is (up to date|.* s behind)$", status, re.MULTILINE), status
    assert "holdfast_second_bucket_lag_seconds " in server.get("/metrics")[1]
    server.kill9()
    shutil.rmtree(server.data_dir)

    done = bootstrap(second, server.data_dir)
    assert done.returncode == 0, done.stderr + done.stdout
    assert "collection default.books: complete up to" in done.stdout
    # The new server continues the history in the same second bucket.
    server.env.pop("HOLDFAST_RECOVERY__WINDOW")
    with closing(MilvusClient(server.start().uri)) as client:
        assert sorted(client.list_collections()) == ["books", "branched"]
        assert (keys(client, "books"), keys(client, "branched")) == (list(range(5)), list(range(20)))
        books.write(client)
        wait_for_second([server], second)
    server.kill9()
    shutil.rmtree(server.data_dir)

    done = bootstrap(second, server.data_dir)
    assert done.returncode == 0, done.stderr + done.stdout
    server.env[LOCATION] = str(server.data_dir / "objects")
    with closing(MilvusClient(server.start().uri)) as client:
        assert keys(client, "books") == [*range(5), *range(20, 30)]
        operator.run("restore", "collection", "books", "--at", before_the_mistake, "--as", "then")
        operator.run("restore", "dropped", "doomed")
        assert (keys(client, "then"), keys(client, "doomed")) == (list(range(20)), list(range(10)))
    [problem] = wait_until("its own store is refused", lambda: report(server)["second_bucket"]["problems"])
    assert "the server's own data" in problem


def test_the_window_survives_a_bootstrap_and_a_gap_fails_it(start_server, tmp_path):
    server = start_server()
    store, files = server.data_dir / "objects", []
    with closing(MilvusClient(server.uri)) as client:
        books = Ledger(client, "books")
        for _ in range(3):
            before_the_last = moment()
            books.write(client)
            wait_for_archive(server)
            files.append({path for path in store.glob("archive/**/*-*") if path.is_file()})
    server.kill9()
    shutil.copytree(store, tmp_path / "torn")
    (server.data_dir / "meta.redb").unlink()
    Operator(server.start(), None).run("restore", "collection", "books", "--at", before_the_last)
    with closing(MilvusClient(server.uri)) as client:
        assert keys(client, "books") == list(range(20))

    for path in files[1] - files[0]:
        (tmp_path / "torn" / path.relative_to(store)).unlink()
    done = bootstrap(tmp_path / "torn", tmp_path / "new")
    assert done.returncode == 1
    assert "the archive has a gap" in done.stderr
    server.kill9()
    with closing(MilvusClient(start_server(data_dir=tmp_path / "new").uri)) as client:
        books.check(client, done.stdout, 10)


def test_it_catches_up_after_a_trim_that_it_has_missed(start_server, tmp_path):
    second = tmp_path / "second"
    server = start_server(env={LOCATION: str(second), "HOLDFAST_WAL__SEGMENT_BYTES": "65536"})
    operator = Operator(server, None)
    wait_until("it has a base", lambda: list(second.glob("history/*/*[0-9].base")), timeout=120)
    with closing(MilvusClient(server.uri)) as client:
        books = Ledger(client, "books")
        books.write(client)
        wait_for_second([server], second)
        # Nothing can be written below a file.
        (second / "archive").rename(tmp_path / "archive")
        (second / "archive").touch()
        for _ in range(4):
            books.write(client, text="x" * 10_000)
        missed = moment()
        client.delete("books", filter="id >= 40")
        operator.run("store", "trim", "--keep", "0s")
        server.stop()
    # The log deletes its flushed files only after a while.
    for file in sorted(server.data_dir.glob("wal/channel-0/*.wal"))[:-1]:
        file.unlink()
    (second / "archive").unlink()
    (tmp_path / "archive").rename(second / "archive")
    with closing(MilvusClient(server.start().uri)) as client:
        books.write(client)
        wait_for_second([server], second)
    with pytest.raises(RuntimeError, match=r"lacks records 2 to .*second_bucket\.retention"):
        operator.run("store", "scrub", "--repair")
    server.kill9()
    done = bootstrap(second, tmp_path / "new")
    assert done.returncode == 0, done.stderr + done.stdout
    with closing(MilvusClient(start_server(name="new").uri)) as client:
        assert keys(client, "books") == [*range(40), *range(50, 60)]
        with suppress(MilvusException):
            assert keys(client, f"books@{missed}") == list(range(50))


def test_it_reads_nothing_from_the_first_bucket_and_is_never_ahead_of_it(start_server, tmp_path, request):
    second, s3 = tmp_path / "second", S3(tmp_path).start()
    request.addfinalizer(s3.stop)
    proxy = S3Proxy(s3)
    request.addfinalizer(proxy.stop)
    server = start_server(env=s3.env() | s3.behind(proxy) | {LOCATION: str(second)})
    with closing(MilvusClient(server.uri)) as client:
        books = Ledger(client, "books")
        wait_for_second([server], second)
        proxy.requests.clear()
        for count in range(1, 9):
            books.write(client)
            wait_until("the write is copied", lambda count=count: last_record(second, 0) >= count)
        methods = [method for method, path in proxy.requests if "archive" in path]
        copies = len(list(second.glob("archive/0/*/*-*")))
        assert methods.count("PUT") == copies == 8
        assert copies + methods.count("GET") <= 1.5 * methods.count("PUT")

        # After a bootstrap from the first bucket, another record would get this position.
        proxy.unavailable_path, proxy.unavailable_for = "archive", ("PUT",)
        books.write(client)
        wait_until("it is behind", lambda: report(server)["second_bucket"]["lag_ms"] > 1_000)
        assert last_record(second, 0) == 8
        proxy.unavailable_for = ()
        wait_for_second([server], second)


@pytest.mark.parametrize("writes_meanwhile", [0, 5])
def test_a_restored_volume_snapshot_leaves_the_later_writes_in_the_second_bucket(
    start_server, tmp_path, writes_meanwhile
):
    second, server = tmp_path / "second", start_server()
    server.stop()
    server.env[LOCATION] = str(second)
    with closing(MilvusClient(server.start().uri)) as client:
        books = Ledger(client, "books")
        books.write(client)
        wait_for_second([server], second)
    server.stop()
    shutil.copytree(server.data_dir, tmp_path / "snapshot")
    with closing(MilvusClient(server.start().uri)) as client:
        books.write(client)
        books.write(client)
        wait_for_second([server], second)
    server.kill9()
    shutil.rmtree(server.data_dir)
    shutil.copytree(tmp_path / "snapshot", server.data_dir)

    # With enough writes, the server's log is longer than the second bucket's before the two are compared.
    del server.env[LOCATION]
    with closing(MilvusClient(server.start().uri)) as client:
        for _ in range(writes_meanwhile):
            books.write(client)
        wait_for_archive(server)
    server.stop()
    server.env[LOCATION] = str(second)

    def is_refused():
        return "it has later records" in str(report(server)["second_bucket"])

    server.start()
    wait_until("the second bucket is refused", is_refused)
    server.stop()
    for path in server.data_dir.glob("objects/archive/**/*-*"):
        path.unlink()
    server.start()
    wait_until("it is refused without the server's own records too", is_refused)
    server.kill9()

    shutil.rmtree(server.data_dir)
    done = bootstrap(second, server.data_dir)
    assert done.returncode == 0, done.stderr + done.stdout
    with closing(MilvusClient(server.start().uri)) as client:
        assert keys(client, "books") == list(range(30))
        books.write(client)
        wait_for_second([server], second)
