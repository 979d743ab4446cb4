"""`holdfast copy` between two Holdfast servers. `copy_drill.py` has Milvus and milvus-lite as sources."""

import json
import signal
import subprocess
from contextlib import closing

import pytest
from certificates import client_settings, write_certificates
from embedding_server import create as create_with_function
from embedding_server import embedding
from embedding_server import models as models
from export_data import create_small, create_with_all_types, row
from pymilvus import DataType, MilvusClient
from server import Server, find_binary, run_holdfast, wait_until
from stop_words import create as create_with_stop_words

pytestmark = pytest.mark.process

PASSWORD = "a long password"


class Target:
    """A server with TLS, client certificates and a login, to which the shared server is copied."""

    def __init__(self, source, server, client, folder):
        self.source, self.server, self.client, self.folder = source, server, client, folder

    def flags(self, prefix="--") -> list[str]:
        files = {"token": "token", "ca": "ca.pem", "cert": "client.pem", "key": "client.key"}
        return [f"{prefix}{flag}-file={self.folder / file}" for flag, file in files.items()]

    def command(self, *words) -> list[str]:
        return ["copy", "--from", self.source.uri, "--server", self.server.grpc_address, *self.flags(), *words]

    def copy(self, name, *words, fails=False) -> dict:
        done = run_holdfast(*self.command("--json", "--collection", name, *words), timeout=200)
        assert done.returncode == fails, done.stdout + done.stderr
        (report,) = json.loads(done.stdout)["collections"]
        return report


@pytest.fixture(scope="module")
def target(tmp_path_factory, server, _servers):
    root = tmp_path_factory.mktemp("target")
    certs = write_certificates(root / "certs")
    (certs / "token").write_text(f"root:{PASSWORD}\n")
    (root / "files").mkdir()
    (root / "files" / "stop.txt").write_text("red\n")
    settings = client_settings(certs) | {
        "HOLDFAST_IMPORT__LOCATION": str(root / "files"),
        "HOLDFAST_TLS__CLIENT_CA_FILE": str(certs / "ca.pem"),
        "HOLDFAST_AUTH__ENABLED": "true",
        "HOLDFAST_AUTH__ROOT_PASSWORD": PASSWORD,
        "HOLDFAST_PROXY__MESSAGE_BYTES_MAX": str(1 << 20),
    }
    running = Server(root / "data", root / "log", env=settings).start()
    _servers.append(running)
    files = {"ca_pem_path": "ca.pem", "client_pem_path": "client.pem", "client_key_path": "client.key"}
    tls = {option: str(certs / file) for option, file in files.items()}
    try:
        uri = f"https://localhost:{running.grpc_port}"
        with closing(MilvusClient(uri, token=f"root:{PASSWORD}", secure=True, **tls)) as client:
            yield Target(server, running, client, certs)
    finally:
        _servers.remove(running)
        running.kill9()


def rows(client, name, **options) -> list[dict]:
    found = client.query(name, output_fields=["*"], limit=16_000, consistency_level="Strong", **options)
    return sorted(map(dict, found), key=lambda row: row["id"])


def small(keys, j=None) -> list[dict]:
    return [{"id": key, "v": [1.0, 2.0], "j": j} for key in keys]


def test_all_types_arrive_with_partitions_indexes_and_aliases(client, name, new_name, target):
    create_with_all_types(client, name)
    client.create_partition(name, "odd")
    client.create_alias(name, alias := new_name("alias"))
    client.alter_collection_properties(name, {"owner": "me"})
    client.insert(name, [row(i) for i in range(0, 30, 2)])
    client.insert(name, [row(i) for i in range(1, 30, 2)], partition_name="odd")

    report = target.copy(name)

    assert (report["written"], report["comparison"]["equal"], report["notes"]) == (30, 30, [])
    for partition in ("_default", "odd"):
        copied = rows(target.client, alias, partition_names=[partition])
        assert repr(copied) == repr(rows(client, name, partition_names=[partition]))
    assert sorted(target.client.list_indexes(name)) == sorted(client.list_indexes(name))
    assert target.client.describe_collection(name)["properties"]["owner"] == "me"
    assert [hit["id"] for hit in target.client.search(name, ["word7"], anns_field="terms")[0]] == [7]


def test_a_database_with_a_partition_key_and_awkward_keys(client, connect, new_name, target):
    client.create_database(database := new_name("db"), properties={"database.max.collections": "9"})
    source = connect(db_name=database)
    schema = source.create_schema()
    schema.add_field("id", DataType.VARCHAR, max_length=30, is_primary=True)
    schema.add_field("tenant", DataType.INT64, is_partition_key=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    index = source.prepare_index_params()
    index.add_index("v", index_type="FLAT", metric_type="IP")
    source.create_collection("c", schema=schema, index_params=index, num_partitions=3)
    source.insert("c", [{"id": f"{i}\"'\\n\n\t漢{{x}}", "tenant": i, "v": [i, 1]} for i in range(300)])
    source.release_collection("c")

    assert "--load" in target.copy(f"{database}.c", fails=True)["error"]
    assert target.copy(f"{database}.c", "--load")["comparison"]["equal"] == 300

    target.client.use_database(database)
    try:
        assert len(target.client.list_partitions("c")) == 3
        assert target.client.describe_database(database)["database.max.collections"] == "9"
        assert {side.get_load_state("c")["state"].name for side in (source, target.client)} == {"NotLoad"}
    finally:
        target.client.use_database("default")
    source.drop_collection("c")
    client.drop_database(database)


def test_generated_keys_are_kept_and_never_generated_again(client, name, target):
    create_small(client, name, auto_id=True, properties={"allow_insert_auto_id": "true"})
    keys = [5, 2000, 2**32 + 7]
    client.insert(name, small(keys))
    client.drop_collection_properties(name, ["allow_insert_auto_id"])

    target.copy(name)

    assert [row["id"] for row in rows(target.client, name)] == keys
    assert target.client.insert(name, [{"v": [0, 0]}])["ids"][0] > max(keys)
    assert "allow_insert_auto_id" not in target.client.describe_collection(name)["properties"]


def test_a_second_run_only_compares_and_an_update_makes_equal(client, name, target):
    create_small(client, name)
    client.insert(name, small(range(10)))
    first = target.copy(name)
    client.delete(name, ids=[0, 9])
    client.upsert(name, small([3, -1], j={"new": 1}))

    report = target.copy(name, fails=True)

    found = {kind: report["comparison"][kind]["keys"] for kind in ("missing", "changed", "extra")}
    assert found == {"missing": [-1], "changed": [3], "extra": [0, 9]}
    assert [row["id"] for row in rows(target.client, name)] == list(range(10))
    updated = target.copy(name, "--update")
    assert updated["comparison"]["hash"] != first["comparison"]["hash"]
    assert (updated["overwritten"], updated["deleted"]) == (1, 2)
    assert rows(target.client, name) == rows(client, name)


def test_an_update_undoes_the_writes_of_others_only_on_request(client, name, target):
    create_small(client, name)
    client.insert(name, small(range(5)))
    update = target.command("--collection", name, "--update")
    assert "the target does not have it" in run_holdfast(*update, "--dry-run").stdout
    assert not target.client.has_collection(name)
    target.copy(name)
    client.create_partition(name, "new")
    client.insert(name, small([5]), partition_name="new")
    target.client.upsert(name, small([0, 7, 8], j={"by": "the application"}))
    before = rows(target.client, name)

    shown, refusal = run_holdfast(*update, "--dry-run"), run_holdfast(*update)

    assert (shown.returncode, refusal.returncode) == (0, 1)
    for text in (shown.stdout, refusal.stderr):
        assert "adds 1 row, overwrites 1 and deletes 2. Others have written" in text
    assert rows(target.client, name) == before and target.client.list_partitions(name) == ["_default"]
    target.copy(name, "--update", "--yes")
    assert rows(target.client, name) == rows(client, name)
    client.delete(name, ids=[1])
    assert target.copy(name, "--update")["deleted"] == 1

    # The last run is older than the recovery window.
    target.client.alter_collection_properties(name, {"copy.written_until": str(1_600_000_000_000 << 18)})
    target.client.insert(name, small([9]))
    assert "Others have written" in run_holdfast(*update).stderr

    # The last run was killed.
    target.client.drop_collection_properties(name, ["copy.written_until"])
    assert "is not known" in run_holdfast(*update).stderr
    assert 9 in [row["id"] for row in rows(target.client, name)]


@pytest.mark.parametrize("written_to", ["source", "target"])
def test_an_update_asks_if_the_target_was_written_to_during_the_copy(client, name, target, written_to):
    create_small(client, name)
    client.insert(name, small(range(1, 4001)))
    writer = {"source": client, "target": target.client}[written_to]

    def has_rows() -> bool:
        return target.client.has_collection(name) and target.client.get_collection_stats(name)["row_count"] > 0

    with subprocess.Popen([find_binary(), *target.command("--collection", name)]) as process:
        wait_until("the first rows are copied", has_rows, timeout=120)
        process.send_signal(signal.SIGSTOP)
        writer.insert(name, small([0]))
        process.send_signal(signal.SIGCONT)
    assert process.returncode == 1

    update = run_holdfast(*target.command("--collection", name, "--update"))
    assert update.returncode == (written_to == "target"), update.stderr
    assert target.client.get(name, ids=[0], consistency_level="Strong")


def test_other_values_and_leftovers_are_named(client, name, new_name, target):
    create_small(client, name, properties={"owner": "me"})
    client.create_partition(name, "gone")
    client.create_alias(name, alias := new_name("alias"))
    target.copy(name)
    client.alter_collection_properties(name, {"owner": "you"})
    client.drop_alias(alias)
    client.release_partitions(name, ["gone"])
    client.drop_partition(name, "gone")

    assert target.copy(name, fails=True)["not_copied"] == ["the copy lacks property owner=you"]
    notes = target.copy(name, "--update")["notes"]
    assert [note.split(" is not in the source")[0] for note in notes] == [f"alias {alias}", "partition gone"]


def test_an_update_drops_the_properties_and_indexes_that_the_source_has_dropped(client, name, target):
    def add_index(field, **options):
        index = client.prepare_index_params()
        index.add_index(field, **options)
        client.create_index(name, index)

    create_small(client, name, properties={"collection.ttl.seconds": "86400", "owner": "me"})
    for key in ("kept", "gone"):
        add_index("j", index_name=key, index_type="INVERTED", json_path=f'j["{key}"]', json_cast_type="double")
    target.copy(name)
    own = {"recovery.window": "7d", "collection.searchRate.max.vps": "1000"}
    target.client.alter_collection_properties(name, own)
    client.drop_collection_properties(name, ["collection.ttl.seconds"])
    client.release_collection(name)
    for index in ("gone", "v"):
        client.drop_index(name, index)
    add_index("v", index_type="FLAT", metric_type="IP")

    ttl, scalar, vector = target.copy(name, "--update", "--load", fails=True)["notes"]

    assert "collection.ttl.seconds=86400 is dropped" in ttl
    assert "index gone of j is dropped" in scalar
    assert "another type or metric" in vector
    properties = target.client.describe_collection(name)["properties"]
    assert "collection.ttl.seconds" not in properties
    assert properties.items() >= (own | {"owner": "me"}).items()
    assert sorted(target.client.list_indexes(name)) == ["kept", "v"]


def test_a_refused_alias_fails_every_run_until_it_is_copied(client, name, new_name, target):
    create_small(client, name)
    client.insert(name, small(range(3)))
    client.create_alias(name, alias := new_name("alias"))
    create_small(target.client, alias)
    for _ in range(2):
        report = target.copy(name, fails=True)
        [lacking] = report["not_copied"]
        assert f"alias {alias}" in lacking and report["comparison"]["equal"] == 3
    target.client.drop_collection(alias)
    target.copy(name, "--update")
    assert target.copy(name)["notes"] == []


def test_a_collection_that_is_no_copy_is_not_touched(client, name, target):
    for side in (client, target.client):
        create_small(side, name)
    client.insert(name, small([1]))
    assert "not a copy" in target.copy(name, "--update", fails=True)["error"]
    assert rows(target.client, name) == []


def test_a_row_that_is_too_large_is_named_and_the_copy_resumes_or_skips_its_field(client, name, target):
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field("j", DataType.ARRAY, element_type=DataType.VARCHAR, max_capacity=30, max_length=60_000)
    index = client.prepare_index_params()
    index.add_index("v", index_type="FLAT", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=index)
    client.insert(name, small(range(300), j=[]) + small([300], j=["x" * 60_000] * 20))

    assert "the key 300" in target.copy(name, fails=True)["error"]
    client.upsert(name, small(range(300, 330), j=["x" * 60_000]))
    report = target.copy(name)
    assert report["comparison"]["equal"] == 330
    assert 30 <= report["written"] <= 330 - 256

    target.client.drop_collection(name)
    assert "no such field" in target.copy(name, "--skip-field", f"{name}.k", fails=True)["error"]
    assert "COLLECTION.FIELD" in run_holdfast(*target.command("--collection", name, "--skip-field=j")).stderr
    assert "field j is left out" in target.copy(name, "--skip-field", f"{name}.j")["notes"][0]
    assert rows(target.client, name)[0] == {"id": 0, "v": [1.0, 2.0]}


def test_a_killed_copy_resumes(client, name, target):
    create_small(client, name)
    client.insert(name, small(range(4000)))

    def has_begun() -> bool:
        if not target.client.has_collection(name):
            return False
        checkpoint = target.client.describe_collection(name)["properties"].get("copy.checkpoint")
        return checkpoint is None or json.loads(checkpoint)["rows"] > 0

    with subprocess.Popen([find_binary(), *target.command("--collection", name)]) as process:
        try:
            wait_until("the first checkpoint is stored", has_begun, timeout=120)
        finally:
            process.kill()
    report = target.copy(name)
    assert report["written"] < report["comparison"]["equal"] == 4000


def test_embeddings_are_copied_without_calling_the_model(start_server, models):
    env = {"HOLDFAST_MODELS__OPENAI_URL": f"{models.url}/v1", "OPENAI_API_KEY": "secret"}
    source, copy = (start_server(name=name, env=env) for name in ("source", "copy"))
    with closing(MilvusClient(source.uri)) as old, closing(MilvusClient(copy.uri)) as new:
        create_with_function(old, "texts", embedding())
        old.insert("texts", [{"id": 1, "text": "banana"}])
        models.seen.clear()

        done = run_holdfast("copy", "--from", source.uri, "--server", copy.uri, timeout=200)

        assert "default.texts: 1 row verified" in done.stdout, done.stdout + done.stderr
        assert "banana" not in repr(models.seen)
        new.insert("texts", [{"id": 2, "text": "io"}])
        assert [row["vector"] for row in rows(new, "texts")] == [[3, 0, 0, 0, 0], [0, 0, 1, 1, 0]]

        new.delete("texts", ids=[2])
        assert run_holdfast("models", "change", "texts", "--model", "digits", "--server", source.uri).returncode == 0
        assert run_holdfast("models", "discard", "texts", "--server", source.uri).returncode == 0
        done = run_holdfast("copy", "--from", source.uri, "--server", copy.uri, timeout=200)
        assert done.returncode == 1 and 'in the source (provider openai, model_name "digits")' in done.stdout


def test_a_source_with_tls_and_a_login(client, name, target):
    create_small(target.client, name)
    target.client.insert(name, small([1]))
    command = ["copy", "--from", target.server.grpc_address, "--server", target.source.uri, "--collection", name]
    token, *tls = target.flags("--from-")

    assert "--from-ca-file" in run_holdfast(*command, token).stderr
    assert "--from-token-file" in run_holdfast(*command, *tls).stderr
    done = run_holdfast(*command, token, *tls, "--from-server-name=localhost", timeout=200)

    assert done.returncode == 0, done.stdout + done.stderr
    assert rows(client, name) == small([1])


def test_a_file_resource_that_the_target_lacks_is_named(client, name, target):
    target.client.add_file_resource("stop", "stop.txt")
    create_with_stop_words(target.client, name)
    command = ["copy", "--from", target.server.grpc_address, "--server", target.source.uri, "--collection", name]

    done = run_holdfast(*command, *target.flags("--from-"), timeout=200)

    assert done.returncode == 1
    assert "stop not found" in done.stdout and "File resources are not copied" in done.stdout
    assert not client.has_collection(name)


def test_a_partly_loaded_source_is_copied_and_stays_so(client, name, target):
    create_small(client, name)
    client.create_partition(name, "cold")
    client.insert(name, small([1]))
    client.insert(name, small([2]), partition_name="cold")
    client.release_partitions(name, ["cold"])
    assert "give --load" in str(target.copy(name, fails=True))
    target.copy(name, "--load")
    for side in (client, target.client):
        states = [side.get_load_state(name, partition)["state"].name for partition in ("_default", "cold")]
        assert states == ["Loaded", "NotLoad"]
    target.client.load_partitions(name, ["cold"])
    assert [one["id"] for one in rows(target.client, name)] == [1, 2]
