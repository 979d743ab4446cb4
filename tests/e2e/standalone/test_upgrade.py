"""The format level: data of the release before stay at level 1 until `holdfast upgrade finish`.

That this release can then be rolled back is what `upgrade_drill.py` shows, which needs the old binary.
"""

import json
from contextlib import closing

import pytest
from backups import Operator, moment
from format_level import finish, status
from importing import Importer
from pymilvus import DataType, MilvusClient, MilvusException
from released import unpack
from server import run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]

FINISH = "run `holdfast upgrade finish`"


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


def test_released_data_stay_at_level_1_until_the_upgrade_is_finished(start_server, tmp_path):
    fresh = start_server(name="fresh")
    assert status(fresh) == {"level": 3, "newest_level": 3, "processes": [], "waiting": []}
    with closing(MilvusClient(fresh.uri)) as client:
        create(client, "newer")
    Operator(fresh, tmp_path / "backups").create("newer")

    imports = tmp_path / "imports"
    imports.mkdir()
    for name in ("rows.csv", "rows.tsv"):
        (imports / name).write_text('id,v\n1,"[1, 2]"\n')
    data = unpack("standalone-383e80d7", tmp_path / "data")
    server = start_server(data_dir=data, env={"HOLDFAST_IMPORT__LOCATION": str(imports)})
    importer, operator = Importer(server, imports), Operator(server, tmp_path / "backups")
    with closing(importer.client) as client:
        create(client, "first")
        create(client, "named", version=1, type="english")
        client.add_collection_field(
            "first", "added", DataType.VARCHAR, max_length=9, nullable=True, enable_analyzer=True
        )
        for name, field in [("first", "text"), ("first", "added"), ("named", "text")]:
            check_version(client, name, 1, field)
        with pytest.raises(MilvusException, match=f"version 2 of the analyzer of field text needs .*{FINISH}"):
            create(client, "second", version=2)
        for kind in (DataType.TIMESTAMPTZ, DataType.GEOMETRY, DataType.TEXT):
            with pytest.raises(MilvusException, match=f"a field of the type .*{FINISH}"):
                client.add_collection_field("first", "newer", kind, nullable=True)
        assert importer.run("first", "rows.csv") == ""
        assert FINISH in importer.run("first", "rows.tsv")
        with pytest.raises(MilvusException, match=f"a replica on every query-node .*{FINISH}"):
            client.alter_collection_properties("first", {"collection.replica.number": "all"})
        assert FINISH in importer.run("first", "rows.csv", nullkey="NULL")
        with pytest.raises(RuntimeError, match=FINISH):
            operator.restore("collection newer", "newer")
        assert not client.has_collection("newer")
        assert index_built_for_ivf(client, "graph") == "HNSW"
        flat = client.prepare_index_params()
        flat.add_index("v", index_type="FLAT", replace=True)
        with pytest.raises(MilvusException, match=f"replacing an index .*{FINISH}"):
            client.create_index("graph", flat)
        then = moment()
        with pytest.raises(MilvusException, match=FINISH):
            client.query(f"first@{then}", filter="id >= 0")
        client.drop_collection("named")
        for words in (["history", "first"], ["restore", "dropped", "named"], ["restore", "cluster", "--at", then]):
            with pytest.raises(RuntimeError, match=FINISH):
                operator.run(*words)
        create(client, "named", version=1, type="english")
    assert not (data / "objects" / "history").exists()
    assert b"analyzer_version" not in (data / "meta.redb").read_bytes()

    def lose_metadata() -> dict:
        server.kill9()
        (data / "meta.redb").unlink()
        return status(server.start())

    before = lose_metadata()
    assert before["level"] == 1 and any("nullkey" in feature for feature in before["waiting"])
    for _ in range(2):
        assert "format level 3" in finish(server).stdout
    assert lose_metadata() == status(fresh)
    with closing(MilvusClient(server.uri)) as client:
        # As a program does at each start.
        create(client, "named", version=1, type="english")
        assert index_built_for_ivf(client, "graph") == "HNSW"
        assert index_built_for_ivf(client, "lists") == "IVF_RABITQ"
        create(client, "second")
        operator.restore("collection newer", "newer")
        for name, version in [("first", 1), ("second", 2), ("newer", 2)]:
            check_version(client, name, version)
    assert importer.run("first", "rows.tsv", nullkey="NULL") == ""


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
    assert json.loads(finish(server, "--token-file", str(token), "--json").stdout)["level"] == 3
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
