"""Buckets with Object Lock, without conditional puts or with lifecycle rules, and what is done from a bucket alone."""

import json
from contextlib import closing

import pytest
from backups import Operator
from indexes import wait_for_indexes
from pymilvus import MilvusClient
from s3 import BUCKET, Moto, S3Proxy
from server import Server, run_holdfast

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]

ROWS = [{"id": n, "vector": [n, 1.0]} for n in range(50)]


class PickyProxy(S3Proxy):
    """Refuses what other providers refuse, below the prefixes `locked`, `plain` and `once`."""

    def _handler(self):
        class Handler(super()._handler()):
            def refuse(self, status: int, code: str, message: str):
                self.rfile.read(int(self.headers.get("Content-Length", 0)))
                self.answer(status, [], f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode())

            def do_PUT(self):
                names = {name.lower() for name in self.headers}
                has_checksum = any(name.startswith("x-amz-checksum-") for name in names)
                if "/locked/" in self.path and not has_checksum and "x-amz-copy-source" not in names:
                    return self.refuse(400, "InvalidRequest", "Object Lock needs a checksum.")
                if "/plain/" in self.path and (has_checksum or names & {"if-none-match", "if-match"}):
                    return self.refuse(501, "NotImplemented", "A header is not implemented.")
                if "if-none-match" in names and proxy.conflicts:
                    return self.refuse(409, proxy.conflicts.pop(), "Try again.")
                if "/once/" in self.path and "if-none-match" not in names:
                    key = self.path.split("/", 2)[2]
                    if key in proxy._server.names(key):
                        return self.refuse(403, "RetentionPolicyNotMet", "It is retained.")
                return self.forward()

            def do_DELETE(self):
                if "/once/" in self.path:
                    return self.refuse(403, "RetentionPolicyNotMet", "It is retained.")
                return self.forward()

            def do_GET(self):
                if proxy.hides_rules and "?lifecycle" in self.path:
                    return self.refuse(403, "AccessDenied", "No.")
                return self.forward()

        proxy = self
        self.hides_rules = False
        self.conflicts = []
        return Handler


@pytest.fixture(scope="module")
def bucket(tmp_path_factory):
    """An S3 server, a picky proxy before it, and the settings of a process that makes backups there."""
    s3 = Moto(tmp_path_factory.mktemp("s3"))
    proxy = PickyProxy(s3)
    try:
        yield s3.start(), proxy, s3.env(retries_max="1") | s3.behind(proxy) | {"HOLDFAST_STORE__KIND": "local"}
    finally:
        proxy.stop()
        s3.stop()


@pytest.fixture(scope="module")
def source(bucket, tmp_path_factory):
    """A server whose collection `books` does not change any more."""
    folder = tmp_path_factory.mktemp("source")
    server = Server(folder / "data", folder / "log", env=bucket[2] | {"HOLDFAST_COORDINATOR__INDEX_ROWS_MIN": "1"})
    try:
        with closing(MilvusClient(server.start().uri)) as client:
            client.create_collection("books", dimension=2)
            client.insert("books", ROWS)
            client.flush("books")
            wait_for_indexes(client, "books")
        yield server
    finally:
        server.kill9()


def make(server, prefix: str, name: str, *words: str) -> dict:
    """Makes a backup of `books` below a prefix of the bucket, and returns the report."""
    return Operator(server, f"s3://{BUCKET}/{prefix}").create(name, "--collection", "books", *words)


def ask(server, prefix: str, *words: str) -> str:
    """The output of `holdfast backup` for the backups below a prefix."""
    return Operator(server, None).run("backup", *words, "--from", f"s3://{BUCKET}/{prefix}")


@pytest.mark.parametrize("kind", ["locked", "plain"])
def test_a_picky_bucket_takes_backups_and_is_the_store_of_a_server_made_from_one(
    kind, bucket, source, start_server, tmp_path
):
    make(source, f"{kind}/backups", "b")
    env = bucket[2] | {"HOLDFAST_STORE__KIND": "s3", "HOLDFAST_STORE__S3__PREFIX": f"{kind}/live"}
    checked = run_holdfast("store", "check", "--json", env=env, timeout=120)
    assert checked.returncode == 0, checked.stdout + checked.stderr
    lacking = [f["what"].split(":")[0] for f in json.loads(checked.stdout)["findings"] if not f["works"]]
    assert lacking == {"locked": [], "plain": ["conditional create", "conditional update"]}[kind]
    assert "out of order" not in checked.stdout

    words = ("bootstrap", "--from", f"s3://{BUCKET}/{kind}/backups/b", "--data-dir")
    made = run_holdfast(*words, str(tmp_path / "new"), env=env, timeout=120)
    assert made.returncode == 0, made.stderr
    assert bucket[0].names(f"{kind}/live/data/")
    second = run_holdfast(*words, str(tmp_path / "second"), env=env, timeout=120)
    assert "objects of another server" in second.stderr
    assert not list(tmp_path.glob("second*"))
    with closing(MilvusClient(start_server(name="new", env=env).uri)) as client:
        client.insert("books", [{"id": 50, "vector": [1.0, 1.0]}])
        client.flush("books")
        assert len(client.query("books", filter="id >= 0", consistency_level="Strong")) == 51


def test_backups_in_a_bucket_are_read_without_a_server(bucket, source, start_server):
    make(source, "alone", "b")
    gone = start_server(ready=False).grpc_address
    for words, expect in [(("list",), "50"), (("show", "b"), "default.books"), (("verify", "b"), "is whole")]:
        done = run_holdfast("backup", *words, "--from", f"s3://{BUCKET}/alone", "--server", gone, env=bucket[2])
        assert done.returncode == 0, done.stderr
        assert expect in done.stdout


def test_a_place_whose_oldest_objects_have_expired_goes_on_working(bucket, source):
    s3 = bucket[0]
    make(source, "expired", "first")
    oldest = s3.names("expired/")
    make(source, "expired", "second")
    for name in oldest:
        s3.client().delete_object(Bucket=BUCKET, Key=name)
    assert "second" in ask(source, "expired", "list")
    with pytest.raises(RuntimeError, match="lifecycle rule"):
        ask(source, "expired", "verify", "second")
    s3.client().put_object(Bucket=BUCKET, Key="expired/README", Body=b"Do not delete.")
    make(source, "expired", "third")
    assert "is whole" in ask(source, "expired", "verify", "third")


def test_archived_objects_are_named_and_never_shared(bucket, source):
    s3, first = bucket[0].client(), make(source, "archived", "first")
    for name in bucket[0].names("archived/"):
        body = s3.get_object(Bucket=BUCKET, Key=name)["Body"].read()
        s3.put_object(Bucket=BUCKET, Key=name, Body=body, StorageClass="GLACIER")
    with pytest.raises(RuntimeError, match="has moved it to an archive") as refused:
        ask(source, "archived", "verify", "first")
    assert "s3:GetObject" not in str(refused.value)
    assert make(source, "archived", "second")["bytes_copied"] == first["bytes_copied"] > 0
    assert "is whole" in ask(source, "archived", "verify", "second", "--restore")
    assert "note: backup first" in ask(source, "archived", "list")


def test_under_a_lifecycle_rule_each_backup_is_copied_in_full_and_a_store_is_refused(bucket, source):
    s3, proxy, env = bucket
    rule = {"ID": "monthly", "Status": "Enabled", "Filter": {"Prefix": "ruled/"}, "Expiration": {"Days": 30}}
    s3.client().put_bucket_lifecycle_configuration(Bucket=BUCKET, LifecycleConfiguration={"Rules": [rule]})
    first, second = make(source, "ruled", "first"), make(source, "ruled", "second")
    assert second["bytes_copied"] == first["bytes_copied"] > 0
    assert '"monthly" deletes objects 30 days after' in second["notes"][0]
    store = {"HOLDFAST_STORE__KIND": "s3", "HOLDFAST_STORE__S3__PREFIX": "ruled/live"}
    for words, settings, code in [((), store, 1), (("--location", f"s3://{BUCKET}/ruled"), {}, 0)]:
        checked = run_holdfast("store", "check", *words, env=env | settings, timeout=120)
        assert (checked.returncode, "monthly" in checked.stdout) == (code, True), checked.stdout + checked.stderr

    assert make(source, "free", "first")["notes"] == []
    proxy.hides_rules = True
    shared, full = make(source, "free", "second"), make(source, "free", "third", "--full")
    proxy.hides_rules = False
    assert (shared["bytes_copied"], full["bytes_copied"]) == (0, first["bytes_copied"])
    assert "s3:GetLifecycleConfiguration" in shared["notes"][0]


def test_a_write_once_bucket_takes_retries_and_full_backups_that_outlast_the_first(bucket, source):
    s3 = bucket[0]
    with pytest.raises(RuntimeError, match="boks"):
        Operator(source, f"s3://{BUCKET}/once").create("first", "--collection", "boks")
    make(source, "once", "first")
    for name in ("second", "third"):
        older = s3.names("once/")
        make(source, "once", name, "--full")
        for expired in older:
            s3.client().delete_object(Bucket=BUCKET, Key=expired)
        assert "is whole" in ask(source, "once", "verify", name, "--restore")
    assert make(source, "once", "incremental")["bytes_copied"] == 0


def test_a_put_that_meets_another_request_is_sent_again(bucket, source):
    make(source, "contended", "first")
    bucket[1].conflicts.append("ConditionalRequestConflict")
    make(source, "contended", "second")
    assert not bucket[1].conflicts
    assert "is whole" in ask(source, "contended", "verify", "second")


def test_a_bucket_that_keeps_deleted_objects_is_named(bucket, start_server):
    s3 = bucket[0].client()
    s3.create_bucket(Bucket="versions")
    s3.put_bucket_versioning(Bucket="versions", VersioningConfiguration={"Status": "Enabled"})
    env = bucket[2] | {"HOLDFAST_STORE__KIND": "s3", "HOLDFAST_STORE__S3__BUCKET": "versions"}
    kept = "versioning keeps and bills deleted objects for ever"
    assert kept in run_holdfast("store", "check", env=env, timeout=120).stdout
    assert kept in start_server(env=env).log.read_text()
    rule = {
        "ID": "r",
        "Status": "Enabled",
        "Filter": {"Prefix": ""},
        "NoncurrentVersionExpiration": {"NoncurrentDays": 1},
    }
    s3.put_bucket_lifecycle_configuration(Bucket="versions", LifecycleConfiguration={"Rules": [rule]})
    checked = run_holdfast("store", "check", env=env, timeout=120)
    assert (checked.returncode, "versioning keeps" in checked.stdout) == (0, False)
    assert "delete markers pile up" in checked.stdout
    rule["Expiration"] = {"ExpiredObjectDeleteMarker": True}
    s3.put_bucket_lifecycle_configuration(Bucket="versions", LifecycleConfiguration={"Rules": [rule]})
    checked = run_holdfast("store", "check", env=env, timeout=120)
    assert (checked.returncode, "versioning" in checked.stdout, "markers" in checked.stdout) == (0, False, False)
