"""The format level: released data are at level 5 until `holdfast upgrade finish`.

That this release can then be rolled back is what `upgrade_drill.py` shows, which needs the old binary.
"""

import json
import shutil
from contextlib import closing

import pytest
import rounded
from archive_files import decompressed
from backups import Operator
from expect import UNSUPPORTED, refused
from format_level import finish, status
from pymilvus import DataType, MilvusClient
from released import unpack
from rest_client import Rest
from server import run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]


def create(client: MilvusClient, name: str, **analyzer) -> None:
    """Creates a collection with a text field."""
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    options = {"max_length": 99, "nullable": True, "enable_analyzer": True, "analyzer_params": analyzer}
    schema.add_field("text", DataType.VARCHAR, **options)
    client.create_collection(name, schema=schema)


def check_version(client: MilvusClient, name: str, version: int, field: str = "text") -> None:
    client.run_analyzer("", {"version": version}, collection_name=name, field_name=field)


def index_built_for_ivf(client: MilvusClient, name: str) -> str:
    """Creates an index of an IVF type, and its collection, unless they exist."""
    if not client.has_collection(name):
        schema = client.create_schema()
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
        client.create_collection(name, schema=schema)
    index = client.prepare_index_params()
    index.add_index("v", index_type="IVF_FLAT", metric_type="L2", params={"nlist": 8})
    client.create_index(name, index)
    return client.describe_index(name, "v")["served_by"].split()[0]


@pytest.mark.parametrize("release", ["383e80d7", "b5fab40b"])
def test_released_data_are_at_level_5_until_the_upgrade_is_finished(start_server, tmp_path, release):
    data = unpack(f"standalone-{release}", tmp_path / "data")
    server = start_server(data_dir=data)

    def archive_version(key: int) -> int:
        """Writes a row, and returns the format version of the archive's file that has it."""
        marker = f"row number {key}"
        with closing(MilvusClient(server.uri)) as client:
            client.insert("new", [{"id": key, "v": [1, 2], "text": marker}])

        def files() -> list[bytes]:
            found = [path.read_bytes() for path in data.glob("objects/archive/*/*/*") if path.name[-20:].isdigit()]
            return [it for it in found if marker.encode() in decompressed(it)]

        wait_until("it is archived", files)
        return files()[0][4]

    def lose_metadata() -> dict:
        server.kill9()
        (data / "meta.redb").unlink()
        return status(server.start())

    with closing(MilvusClient(server.uri)) as client:
        create(client, "new")
        check_version(client, "new", 2)
        assert index_built_for_ivf(client, "new") == "IVF_RABITQ"
        tenants = client.create_schema(enable_namespace=True).add_field("id", DataType.INT64, is_primary=True)
        tenants.add_field("v", DataType.FLOAT_VECTOR, dim=2)
        client.create_collection("spaces", schema=tenants)
        client.insert("spaces", [{"id": 1, "v": [1, 2]}], namespace="acme")
        client.drop_partition("spaces", "acme")
        with refused(UNSUPPORTED, "field text: .* run `holdfast upgrade finish` first"):
            create(client, "scripts", tokenizer="multilingual")
    assert archive_version(1) == 2
    before = lose_metadata()
    assert before["level"] == 5 and any("multilingual" in feature for feature in before["waiting"])
    for _ in range(2):
        assert "format level 6" in finish(server).stdout
    assert archive_version(2) == 3
    assert lose_metadata() == {"level": 6, "newest_level": 6, "processes": [], "waiting": []}

    # The log comes back from the archive, which has files of both levels.
    server.kill9()
    shutil.rmtree(data / "wal")
    (data / "meta.redb").unlink()
    with closing(MilvusClient(server.start().uri)) as client:
        client.load_collection("new")
        assert [row["id"] for row in client.query("new", "id > 0", consistency_level="Strong")] == [1, 2]
        create(client, "scripts", tokenizer="multilingual")


def test_vectors_in_16_bits_wait_for_level_6(start_server, tmp_path):
    newer = start_server(name="newer")
    with closing(MilvusClient(newer.uri)) as client:
        rounded.create(client, "c")
        client.insert("c", rounded.rows_of(range(3)))
    Operator(newer, tmp_path / "backups").create("b")
    server = start_server(data_dir=unpack("standalone-b5fab40b", tmp_path / "data"))
    operator, remedy = Operator(server, tmp_path / "backups"), "`stored_as` = `float16`: run `holdfast upgrade finish"
    assert any("stored_as" in feature for feature in status(server)["waiting"])
    params = {"dim": 2, "stored_as": "float16"}
    added = {"fieldName": "added", "dataType": "FloatVector", "nullable": True, "elementTypeParams": params}
    with closing(MilvusClient(server.uri)) as client, closing(Rest(server.uri)) as rest:
        with refused(UNSUPPORTED, f"field v: .*{remedy}"):
            rounded.create(client, "new")
        create(client, "new")
        assert remedy in rest.refused("collections/fields/add", collectionName="new", schema=added)[1]
        with pytest.raises(RuntimeError, match=remedy):
            operator.restore("collection c", "b")
        finish(server)
        rest("collections/fields/add", collectionName="new", schema=added)
        operator.restore("collection c", "b")
        client.load_collection("c")
        rounded.check_collection(client, "c", range(3))


def test_only_administrators_may_finish_and_the_audit_log_has_it(start_server, tmp_path):
    audit, token = tmp_path / "audit.log", tmp_path / "token"
    auth = {"HOLDFAST_AUTH__ENABLED": "true", "HOLDFAST_AUTH__ROOT_PASSWORD": "a-long-password"}
    server = start_server(env=auth | {"HOLDFAST_AUDIT__FILE": str(audit)})
    with closing(MilvusClient(server.uri, token="root:a-long-password")) as client:
        client.create_user("guest", "another-password")
    assert "--token-file" in finish(server).stderr
    token.write_text("guest:another-password")
    assert "does not have the role admin" in finish(server, "--token-file", str(token)).stderr
    token.write_text("root:a-long-password")
    assert json.loads(finish(server, "--token-file", str(token), "--json").stdout)["level"] == 6
    server.stop()
    events = [json.loads(line) for line in audit.read_text().splitlines()]
    results = {event["user"]: event["result"] for event in events if event["call"] == "FinishUpgrade"}
    assert (results["guest"], results["root"]) == ("permission_denied", "ok")


def test_the_history_of_the_release_before_gets_an_inventory(start_server, tmp_path):
    data = unpack("standalone-b55654ea", tmp_path / "data")
    changes = [path for path in data.glob("objects/history/*/*") if path.suffix != ".base"]
    server = start_server(data_dir=data, env={"HOLDFAST_RECOVERY__WINDOW": "10000d"})
    wait_until("it is built", lambda: "added to the inventory" in server.log.read_text(), timeout=120)
    for path in changes:
        path.unlink()
    done = run_holdfast("store", "scrub", "--json", "--server", server.grpc_address, timeout=120)
    assert {data / "objects" / it["object"] for it in json.loads(done.stdout)["findings"]} == set(changes)
