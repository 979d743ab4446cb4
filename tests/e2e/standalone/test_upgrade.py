"""The format level: released data are at level 6 until `holdfast upgrade finish`.

That this release can then be rolled back is what `upgrade_drill.py` shows, which needs the old binary.
"""

import json
import shutil
from contextlib import closing

import pytest
from files import objects_with
from format_level import finish, status
from pymilvus import DataType, MilvusClient
from released import unpack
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


@pytest.mark.parametrize("release", ["383e80d7", "b5fab40b", "6161fe50"])
def test_released_data_are_at_level_6_until_the_upgrade_is_finished(start_server, tmp_path, release):
    data = unpack(f"standalone-{release}", tmp_path / "data")
    server = start_server(data_dir=data)

    def update(key: int) -> float:
        """Writes and updates a row, and waits for the archive. Returns how many rows were logged as updates."""
        with closing(MilvusClient(server.uri)) as client:
            client.load_collection("new")
            client.insert("new", [{"id": key, "v": [1, 2]}])
            client.upsert("new", [{"id": key, "text": f"row number {key}"}], partial_update=True)
        wait_until("it is archived", lambda: objects_with(data / "objects/archive", f"row number {key}".encode()))
        return server.metric("holdfast_stream_rows_updated_total")

    def lose_metadata() -> dict:
        server.kill9()
        (data / "meta.redb").unlink()
        return status(server.start())

    with closing(MilvusClient(server.uri)) as client:
        create(client, "new", tokenizer="multilingual")
        check_version(client, "new", 2)
        assert index_built_for_ivf(client, "new") == "IVF_RABITQ"
    assert update(1) == 0
    before = lose_metadata()
    assert before["level"] == 6 and any("update" in feature for feature in before["waiting"])
    for _ in range(2):
        assert "format level 7" in finish(server).stdout
    assert update(2) == 1
    assert lose_metadata() == {"level": 7, "newest_level": 7, "processes": [], "waiting": []}

    # The log comes back from the archive, which has files of both levels.
    server.kill9()
    shutil.rmtree(data / "wal")
    (data / "meta.redb").unlink()
    with closing(MilvusClient(server.start().uri)) as client:
        client.load_collection("new")
        rows = client.query("new", "id > 0", ["text"], consistency_level="Strong")
        assert [row["text"] for row in rows] == ["row number 1", "row number 2"]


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
    assert json.loads(finish(server, "--token-file", str(token), "--json").stdout)["level"] == 7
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
