"""Azure Blob Storage and Google Cloud Storage as the store and for backups, and the storage classes of all providers."""

import json
import re
import shutil
from contextlib import closing
from datetime import UTC, datetime, timedelta

import numpy as np
import pytest
from azure.storage.blob import generate_container_sas
from backups import Operator, fingerprint
from clouds import ACCESS_TOKEN, ACCOUNT, ACCOUNT_KEY, Azurite, Google
from pymilvus import DataType, MilvusClient
from recovery import Ledger, keys, wait_for_archive
from s3 import BUCKET, Moto
from server import free_port, run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(400)]

KINDS = {"az": "azure", "gs": "gcs"}


@pytest.fixture(scope="module")
def clouds(tmp_path_factory):
    """The stand-ins, by the scheme of their URLs."""
    folder = tmp_path_factory.mktemp("clouds")
    azurite, google = Azurite(folder), Google(folder)
    try:
        yield {"az": azurite.start(), "gs": google}
    finally:
        azurite.stop()
        google.stop()


@pytest.fixture
def env(clouds):
    """Settings with which both clouds can be reached."""
    google = clouds["gs"]
    google.rules, google.has_identity, google.ignores_classes = [], False, False
    return clouds["az"].env() | google.env()


def store(scheme: str, prefix: str) -> dict[str, str]:
    table = f"HOLDFAST_STORE__{KINDS[scheme].upper()}__"
    settings = {table + "BUCKET": BUCKET, table + "PREFIX": prefix, table + "RETRIES_MAX": "2"}
    return settings | {"HOLDFAST_STORE__KIND": KINDS[scheme]}


def check(env: dict[str, str]) -> tuple[int, str]:
    """The exit code and the output of `holdfast store check`, which must show no secret."""
    done = run_holdfast("store", "check", env=env | {"HOLDFAST_LOG__FILTER": "debug"}, timeout=120)
    output = done.stdout + done.stderr
    for secret in (ACCOUNT_KEY, ACCESS_TOKEN, "hunter2", "sig="):
        assert secret not in output, output
    return done.returncode, output


def token(permission: str) -> dict[str, str]:
    """A SAS token in place of the key."""
    expiry = datetime.now(UTC) + timedelta(days=1)
    text = generate_container_sas(ACCOUNT, BUCKET, ACCOUNT_KEY, permission=permission, expiry=expiry)
    return {"AZURE_STORAGE_KEY": "", "AZURE_STORAGE_SAS_TOKEN": text}


@pytest.mark.parametrize(("scheme", "other"), [("az", "gs"), ("gs", "az")])
def test_a_server_comes_back_from_its_bucket_and_from_a_backup_at_the_other_provider(
    clouds, env, start_server, scheme, other
):
    env |= store(scheme, "live") | {"HOLDFAST_IMPORT__LOCATION": f"{scheme}://{BUCKET}/imports"}
    server = start_server(env=env, ready=False).start(120)
    clouds[scheme].put("imports/rows.json", json.dumps([{"id": 20, "vector": [20.0, 1.0]}]).encode())
    with closing(MilvusClient(server.uri)) as client:
        books = Ledger(client, "books")
        books.write(client)
        client.flush("books")
        books.write(client)
        connection = client._get_connection()
        job = connection.do_bulk_insert("books", "", [f"{scheme}://{BUCKET}/imports/rows.json"])
        wait_until("the import ends", lambda: connection.get_bulk_insert_state(job).state_name == "Completed", 120, 0.2)
        wait_for_archive(server)
    assert clouds[scheme].classes("live/data/")

    server.kill9()
    shutil.rmtree(server.data_dir)
    words = ("--from", f"{scheme}://{BUCKET}/live", "--data-dir", str(server.data_dir), "--assume-dead")
    done = run_holdfast("bootstrap", *words, env=env, timeout=120)
    assert done.returncode == 0, done.stderr
    place = f"{other}://{BUCKET}/backups"
    operator = Operator(server.start(120), place)
    operator.create("nightly")
    operator.run("restore", "collection", "books", "--from", f"{place}/nightly", "--as", "again")
    with closing(MilvusClient(server.uri)) as client:
        assert keys(client, "books") == keys(client, "again") == list(range(21))
    operator.run("backup", "delete", "nightly", "--from", place)
    assert list(clouds[other].classes("backups/")) == ["backups/holdfast-backups"]
    with pytest.raises(RuntimeError, match="own data"):
        operator.run("backup", "create", "x", "--to", f"{scheme}://{BUCKET}/live")
    assert "does not enforce conditional puts" not in server.log.read_text()


def test_azure_takes_its_credentials_and_errors_name_the_remedy(clouds, env, tmp_path):
    env |= store("az", "checked")
    code, output = check(env | token("rcwdl"))
    assert code == 0 and "management-policy" in output, output
    assert not clouds["az"].classes("checked/")

    file = tmp_path / "connection"
    file.write_text(f"AccountName={ACCOUNT};AccountKey={ACCOUNT_KEY}\n")
    no_key = {"AZURE_STORAGE_KEY": ""}
    principal = no_key | {"AZURE_CLIENT_ID": "a", "AZURE_TENANT_ID": "b", "AZURE_CLIENT_SECRET": "hunter2"}
    from_file = no_key | {"HOLDFAST_STORE__AZURE__CREDENTIALS_FILE": str(file)}
    for change, why in [
        (token("rl"), "Storage Blob Data Contributor"),
        (token("rl") | {"HOLDFAST_STORE__AZURE__ENDPOINT": f"http://127.0.0.1:{free_port()}"}, "cannot be reached"),
        (from_file | {"HOLDFAST_STORE__AZURE__BUCKET": "missing"}, 'there is no bucket "missing"'),
        ({"AZURE_STORAGE_KEY": "hunter2!"}, "not Base64"),
        (no_key, "set AZURE_STORAGE_KEY"),
        (principal, "unknown at the identity provider"),
    ]:
        code, output = check(env | change)
        assert code != 0 and why in output and "s3:" not in output, output


def test_google_takes_its_credentials_and_errors_name_the_remedy(clouds, env):
    env |= store("gs", "checked")
    no_key = {"GOOGLE_APPLICATION_CREDENTIALS": ""}
    for change, why in [
        (no_key, "set GOOGLE_APPLICATION_CREDENTIALS"),
        (no_key | {"GOOGLE_SERVICE_ACCOUNT_KEY": '"hunter2"'}, "not the JSON of a service account"),
        ({"HOLDFAST_STORE__GCS__BUCKET": "missing"}, 'there is no bucket "missing"'),
    ]:
        code, output = check(env | change)
        assert code != 0 and why in output, output

    clouds["gs"].has_identity = True
    code, output = check(env | no_key)
    assert code == 0, output
    clouds["gs"].rules = [{"action": {"type": "Delete"}, "condition": {"age": 30}}]
    code, output = check(env | no_key)
    assert code != 0 and "deletes objects 30 days after" in output, output


class Amazon(Moto):
    def classes(self, prefix: str) -> dict[str, str]:
        found = self.client().list_objects_v2(Bucket=BUCKET, Prefix=prefix)["Contents"]
        return {one["Key"]: one["StorageClass"] for one in found}


@pytest.fixture
def amazon(tmp_path):
    server = Amazon(tmp_path).start()
    yield server
    server.stop()


def test_what_only_old_backups_need_goes_to_the_cheaper_class(clouds, amazon, env, start_server):
    buckets = clouds | {"s3": amazon}
    classes = {"az": "Cool", "gs": "COLDLINE", "s3": "GLACIER_IR"}
    places = {scheme: f"{scheme}://{BUCKET}/tiered" for scheme in classes}
    server = start_server(env=env | amazon.env() | {"HOLDFAST_STORE__KIND": "local"}, ready=False).start(120)
    operator = Operator(server, None)

    def cheap(scheme: str) -> list[str]:
        return [name for name, its in buckets[scheme].classes("tiered/").items() if its == classes[scheme]]

    with closing(MilvusClient(server.uri)) as client:
        # Each collection has one object that is large enough to be moved.
        for seed, name in enumerate(["dropped", "kept"]):
            index = client.prepare_index_params()
            index.add_index("vector", index_type="FLAT", metric_type="L2")
            schema = client.create_schema().add_field("id", DataType.INT64, is_primary=True)
            schema.add_field("vector", DataType.FLOAT_VECTOR, dim=1024)
            client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
            vectors = np.random.default_rng(seed).random((40, 1024), dtype=np.float32)
            client.insert(name, [{"id": n, "vector": vector} for n, vector in enumerate(vectors)])
            client.flush(name)
        before = fingerprint(client, "dropped")
        for place in places.values():
            operator.run("backup", "create", "old", "--to", place)
        client.drop_collection("dropped")

        clouds["gs"].ignores_classes = True
        for scheme, place in places.items():
            flags = ("--to", place, "--storage-class", classes[scheme].lower(), "--storage-class-after", "1s")
            listed = operator.run("backup", "schedule", "add", scheme, "--every", "1000d", *flags)
            assert f"{classes[scheme]} after 1s" in listed
        ignored = "as if it had no storage classes"
        wait_until("it has failed", lambda: ignored in operator.run("backup", "schedule", "list"), 120, 0.5)
        clouds["gs"].ignores_classes = False
        operator.run("backup", "schedule", "remove", "gs")
        flags = ("--to", places["gs"], "--storage-class", "COLDLINE", "--storage-class-after", "1s")
        operator.run("backup", "schedule", "add", "again", "--every", "1000d", *flags)

        def transitions_are_done():
            """Whether each location has had a transition that moved an object, and a later one."""
            jobs = json.loads(operator.run("jobs", "--json"))["jobs"]
            jobs = sorted((job for job in jobs if job["state"] == "completed"), key=lambda job: job["id"])
            details = ("".join(job["detail"] for job in jobs if job["about"] == place) for place in places.values())
            return all(re.search("moved 1 object .*moved 0 objects", text) for text in details)

        wait_until("the transitions are done", transitions_are_done, 120, 0.5)
        # A schedule would follow the first restore with a backup, which would need the moved object too.
        for schedule in "az", "again", "s3":
            operator.run("backup", "schedule", "remove", schedule)
        for scheme, place in places.items():
            assert len(cheap(scheme)) == 1
            operator.run("restore", "collection", "dropped", "--from", f"{place}/old", "--as", f"from_{scheme}")
            assert fingerprint(client, f"from_{scheme}") == before

    # Somebody else moves the object to where it can't be read.
    clouds["az"].client.get_blob_client(cheap("az")[0]).set_standard_blob_tier("Archive")
    with pytest.raises(RuntimeError, match="rehydrate it"):
        operator.run("restore", "collection", "dropped", "--from", f"{places['az']}/old", "--as", "frozen")
    for scheme, place in places.items():
        operator.run("backup", "delete", "old", "--from", place)
        assert not cheap(scheme), "the newest backup needs an object that was moved"
