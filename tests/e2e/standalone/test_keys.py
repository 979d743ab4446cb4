"""Root keys: who chooses them, and what rotation, revocation, outages and recovery do."""

from contextlib import closing

import markers
import pytest
from backups import Operator
from encrypted_shop import (
    KEY_FILE,
    LOCKED,
    OFTEN,
    ROWS,
    check_revocation_and_outage,
    create_shop,
    keys,
    shop,
    status,
    wait_for_locked,
    wait_for_rows,
)
from encrypted_shop import service as service
from expect import PARAMETER, refused
from key_services import KeyFolder, Kms
from pymilvus import MilvusClient
from recovery import wait_for_archive
from s3 import BUCKET, S3, S3Proxy
from second_bucket import report
from server import StartFailed, run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


@pytest.mark.parametrize("service", [KeyFolder, Kms], indirect=True)
def test_a_revocation_locks_a_database_and_an_outage_does_not(start_server, service):
    check_revocation_and_outage(start_server, service)


def test_a_long_outage_locks_and_dropping_needs_no_key(start_server, service):
    server = start_server(env=service.env | OFTEN | {"HOLDFAST_ENCRYPTION__OUTAGE_GRACE": "500ms"})
    create_shop(server, service.root_key)
    service.set_down(True)
    wait_for_locked(server, 1)
    with shop(server) as client:
        client.drop_collection("books")
        client.drop_database("shop")
    wait_for_locked(server, 0)


def test_an_offline_key_recovers_everything_and_a_wrong_one_says_so(start_server, service, tmp_path):
    server = start_server(env=service.env)
    create_shop(server, service.root_key)
    recovery, _ = service.add("recovery"), service.add("next")
    keys(server, "rewrap", "shop", "--key", "file/next,file/recovery")
    right = {KEY_FILE: str(recovery.rename(tmp_path / "in-the-safe"))}
    # The replaced root key opens nothing any more.
    wrong = {KEY_FILE: str(service.path.rename(tmp_path / "replaced"))}
    keys(server, "rotate", "shop")
    found = status(server)
    assert (found["root_keys"], found["data_key"]) == (["file/next", "file/recovery"], 2)
    assert {it["data_key"] for it in found["usage"] if it["place"] == "collections"} == {"2"}
    Operator(server, tmp_path / "backups").create("b")
    wait_for_archive(server)
    server.kill9()

    def bootstrap(source, name, env):
        return run_holdfast(
            "bootstrap", "--from", str(source), "--data-dir", str(tmp_path / name), env=env, timeout=120
        )

    for source, name in ((tmp_path / "backups/b", "of-backup"), (server.data_dir, "of-store")):
        for label, env in (("wrong", wrong), ("missing", {})):
            done = bootstrap(source, f"{name}-{label}", env)
            assert done.returncode == 1
            assert "locked" in done.stderr
            assert "root key file/recovery" in done.stderr
        done = bootstrap(source, name, right)
        assert done.returncode == 0, done.stderr
        with shop(start_server(name=name, env=right)) as client:
            wait_for_rows(client, "books", ROWS)
    assert not (tmp_path / "of-backup-wrong").exists()
    with shop(start_server(name="of-store-wrong", env=wrong)) as client, refused(LOCKED, "wrong key"):
        client.query("books", output_fields=["count(*)"])
    assert markers.leaks(tmp_path) == []


def test_only_an_admin_chooses_keys_and_nobody_turns_encryption_off(start_server, service):
    login = {"HOLDFAST_AUTH__ENABLED": "true", "HOLDFAST_AUTH__ROOT_PASSWORD": "a-long-password"}
    server = start_server(env=service.env | login | {KEY_FILE: str(service.add("server"))})
    with closing(MilvusClient(server.uri, token="root:a-long-password")) as root:
        root.create_user("tenant", "another-password")
        root.create_role("tenants")
        root.grant_role("tenant", "tenants")
        root.grant_privilege_v2("tenants", "CreateDatabase", "*", db_name="*")
        with closing(MilvusClient(server.uri, token="tenant:another-password")) as tenant:
            for properties in ({"cipher.key": service.root_key}, {"cipher.enabled": "false"}):
                with refused(PARAMETER, "role admin"):
                    tenant.create_database("own", properties=properties)
            tenant.create_database("own")
        assert [root.describe_database(it)["cipher.key"] for it in ("default", "own")] == ["file/default"] * 2

        for root_key, problem in (
            ("shop", "such as file/shop"),
            ("file/../keys/shop", "a name has only"),
            ("vault/shop", "vault.address is not set"),
            ("file/shop,file/absent", "the file is missing"),
        ):
            with refused(PARAMETER, problem):
                root.alter_database_properties("own", {"cipher.key": root_key})
        with refused(PARAMETER, "can't be turned off"):
            root.alter_database_properties("own", {"cipher.enabled": "false"})
        with refused(PARAMETER, "can't be turned off"):
            root.drop_database_properties("own", ["cipher.enabled", "cipher.key"])
        root.create_collection("books", 2)
        with refused(PARAMETER, "encrypted database"):
            root.rename_collection("books", "books", target_db="own")


def test_a_copy_is_plain_only_on_request(start_server, service):
    source, target = start_server(env=service.env), start_server(name="target")
    create_shop(source, service.root_key)
    copy = ("copy", "--from", source.uri)
    with pytest.raises(RuntimeError, match="encrypted at the source"):
        Operator(target, None).run(*copy)
    with shop(target) as client:
        assert client.list_collections() == []
        client.alter_database_properties("shop", {"cipher.enabled": "false"})
        Operator(target, None).run(*copy)
        wait_for_rows(client, "books", ROWS)


def test_a_new_server_does_not_start_with_an_unusable_key(start_server, tmp_path):
    (tmp_path / "text").write_text("0123456789abcdef" * 4)
    for name, problem in (("absent", "is missing"), ("text", "exactly 32 bytes"), ("own/key", "it is inside")):
        with pytest.raises(StartFailed, match=problem):
            start_server(env={KEY_FILE: str(tmp_path / name)})


def test_no_record_reaches_the_second_bucket_before_its_keyring(start_server, service, tmp_path, request):
    s3 = S3(tmp_path).start()
    request.addfinalizer(s3.stop)
    proxy = S3Proxy(s3)
    request.addfinalizer(proxy.stop)
    second = {"HOLDFAST_SECOND_BUCKET__LOCATION": f"s3://{BUCKET}/second"}
    server = start_server(env=service.env | s3.env(prefix="first") | s3.behind(proxy) | second)

    def has_encrypted_records() -> bool:
        store, names = s3.client(), s3.names("second/archive/")
        return any(b"HFCRYPT1" in store.get_object(Bucket=BUCKET, Key=it)["Body"].read() for it in names)

    wait_until("it has the catalog", lambda: any(it.endswith("complete") for it in s3.names("second/catalog/")), 120)
    proxy.unavailable_path, proxy.unavailable_for = "second/catalog", ("PUT",)
    create_shop(server, service.root_key)
    wait_for_archive(server)
    lag_ms = report(server)["second_bucket"]["lag_ms"]
    wait_until("it falls behind", lambda: report(server)["second_bucket"]["lag_ms"] > lag_ms + 1_000, 120)
    assert not has_encrypted_records()
    proxy.unavailable_for = ()
    wait_until("the records arrive", has_encrypted_records, 120)
