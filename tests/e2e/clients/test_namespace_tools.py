"""Restores, exports, imports, copies, the change stream and the console, for collections with namespaces."""

import io
import json
import re
import secrets
import shlex
from datetime import datetime

import pyarrow.parquet as pq
import pytest
import requests
from backups import Operator, moment
from browser import button, confirm, enter, field, link, new_page, run_chromium
from playwright.sync_api import expect
from pymilvus import DataType, MilvusClient
from released import unpack
from tenant_notes import contents, create, put

pytestmark = pytest.mark.process

TENANTS = ["acme", "acme2", "o'hara & sons", "zoë"]
KEYS = [-3, 0, 1, 17]
FIRST = {tenant: dict.fromkeys(KEYS, tenant) for tenant in TENANTS}


def fill(client, name, **options):
    create(client, name, **options)
    for tenant in TENANTS:
        put(client, name, tenant, KEYS, tenant)
    return name


def spoil(client, name):
    """Deletes, changes and adds a row of each tenant. Returns all rows."""
    for tenant in TENANTS:
        client.delete(name, [-3], partition_name=tenant)
        put(client, name, tenant, [1, 99], "spoilt")
    return contents(client, name)


@pytest.fixture
def notes(client, name):
    return fill(client, name)


@pytest.fixture
def run(server, tmp_path):
    return lambda *words: Operator(server, tmp_path).run(*map(str, words))


@pytest.mark.parametrize(("sharding", "tenants"), [("true", TENANTS[:2]), ("false", TENANTS[2:3])])
def test_one_tenant_goes_back_to_a_moment_and_returns(client, name, run, sharding, tenants):
    fill(client, name, properties={"namespace.sharding.enabled": sharding})
    client.flush(name)
    then = moment()
    spoilt = spoil(client, name)
    for tenant in tenants:
        restore = ("restore", "namespace", name, tenant, "--at", then)
        counted = json.loads(run(*restore, "--dry-run", "--json"))["rows"]
        assert counted == {"deleted": 1, "changed": 1, "unchanged": 2, "added": 1, "undo_at": None}
        undo = run(*restore).split("undoes it: holdfast ")[1]
        assert contents(client, name) == spoilt | {tenant: FIRST[tenant]}
        run(*shlex.split(undo))
        assert contents(client, name) == spoilt


def test_a_tenant_of_several_pages_is_restored(client, notes, holdfast, server):
    put(client, notes, "large", range(0, 21_000, 2), "old")
    then = moment()
    put(client, notes, "large", range(0, 21_000, 3), "new")
    done = holdfast.Admin(server.uri).restore_namespace(notes, "large", at=then)
    assert (done.deleted, done.changed, done.unchanged, done.added) == (0, 3500, 7000, 3500)
    assert done.undo_at > datetime.fromisoformat(then)
    assert contents(client, notes) == FIRST | {"large": dict.fromkeys(range(0, 21_000, 2), "old")}


@pytest.mark.parametrize("is_own", [True, False])
def test_one_tenant_comes_back_from_a_backup(client, notes, run, tmp_path, is_own):
    backup = notes[-20:].strip("_") if is_own else tmp_path / "backups/nightly"
    run("backup", "create", backup, "--collection", notes)
    run("backup", "verify", backup, "--restore")
    spoilt = spoil(client, notes)
    put(client, notes, "newcomer", [1], "new")
    client.drop_partition(notes, "acme2")
    client.add_collection_field(notes, "later", DataType.INT64, nullable=True)
    collections = sorted(client.list_collections())
    for tenant in ("acme", "acme2", "newcomer"):
        run("restore", "namespace", notes, tenant, "--from", backup)
    assert contents(client, notes) == spoilt | {"acme": FIRST["acme"], "acme2": FIRST["acme2"]}
    assert sorted(client.list_collections()) == collections
    run("restore", "collection", notes, "--from", backup)
    assert contents(client, notes) == FIRST
    run("backup", "delete", backup)


def test_a_store_from_before_namespaces_restores_and_drops_them(notes, run, start_server, tmp_path):
    backup = tmp_path / "backups/nightly"
    run("backup", "create", backup, "--collection", notes)
    older = Operator(start_server(data_dir=unpack("standalone-f709db80", tmp_path / "data")), backup.parent)
    older.restore(f"collection {notes}", backup.name)
    assert older.run("namespaces", notes).splitlines() == TENANTS
    MilvusClient(older.server.uri, dedicated=True).drop_partition(notes, TENANTS[0])
    assert older.run("namespaces", notes).splitlines() == TENANTS[1:]


def test_a_restore_stores_no_name_of_an_encrypted_tenant(start_server, tmp_path):
    (key := tmp_path / "root.key").write_bytes(secrets.token_bytes(32))
    key.chmod(0o600)
    server = start_server(env={"HOLDFAST_ENCRYPTION__KEY_FILE": str(key)})
    client, operator = MilvusClient(server.uri, dedicated=True), Operator(server, tmp_path / "backups")
    create(client, "notes")
    put(client, "notes", "secret-tenant", [1], "first")
    operator.create("nightly")
    put(client, "notes", "secret-tenant", [1, 2], "second")
    operator.restore("namespace notes secret-tenant", "nightly")
    assert contents(client, "notes") == {"secret-tenant": {1: "first"}}
    server.stop()
    assert not [it for it in tmp_path.rglob("*") if it.is_file() and b"secret-tenant" in it.read_bytes()]


def test_rows_and_deletes_are_restored_within_a_tenant(client, notes, run, new_name):
    then = moment()
    for tenant in ("one", "two"):
        put(client, notes, tenant, range(100), tenant)
    for tenant in ("one", "two"):
        client.delete(notes, filter="id >= 0", partition_name=tenant)
    delete = re.search(r"--undo-delete (\w+)", run("history", notes))[1]
    spoilt = spoil(client, notes)
    undo = ("restore", "rows", notes, "--undo-delete", delete)
    assert 'in 2 namespaces, such as ["one", "two"]' in run(*undo, "--dry-run")
    assert "namespaces" not in run(*undo, "--namespace", "one")
    by_filter = ("restore", "rows", notes, "--filter", "id < 0", "--at", then)
    with pytest.raises(RuntimeError, match="name one with --namespace"):
        run(*by_filter)
    run(*by_filter, "--namespace", "acme")
    spoilt["acme"][-3] = "acme"
    assert contents(client, notes) == spoilt | {"one": dict.fromkeys(range(100), "one")}

    branch = new_name("branch")
    run("branch", notes, branch, "--at", then)
    run("store", "purge", notes)
    assert contents(client, branch) == FIRST


def test_a_collection_without_namespaces_refuses_the_flag(simple, run, tmp_path):
    (tmp_path / "rows.jsonl").write_text('{"id": 1, "n": 1, "vector": [1, 2, 3, 4]}')
    for words in [
        ("restore", "namespace", simple, "acme", "--at", moment()),
        ("changes", simple, "--namespace", "acme"),
        ("export", simple, "--namespace", "acme", "--to", tmp_path),
        ("import", tmp_path / "rows.jsonl", "--collection", simple, "--namespace", "acme"),
        ("namespaces", simple),
    ]:
        with pytest.raises(RuntimeError, match="has no namespaces"):
            run(*words)


@pytest.mark.parametrize("ending", ["parquet", "jsonl"])
def test_exports_are_imported_again(client, notes, run, tmp_path, new_name, ending):
    whole, one, copy = tmp_path / f"whole.{ending}", tmp_path / f"one.{ending}", new_name("copy")
    then = moment()
    spoilt = spoil(client, notes)
    assert " has 16 rows " in run("export", notes, "--to", whole)
    assert "duplicate" not in run("import", whole, "--collection", copy)
    assert contents(client, copy) == spoilt
    assert ending == "jsonl" or client.describe_index(copy, "vector")["metric_type"] == "L2"
    run("export", notes, "--namespace", "acme", "--at", then, "--to", one)
    run("import", one, "--collection", copy, "--namespace", "moved")
    assert contents(client, copy) == spoilt | {"moved": FIRST["acme"]}
    for words, remedy in [
        ((one,), "Name one with --namespace"),
        ((whole, "--namespace", "acme"), "Leave --namespace out"),
        ((one, "--namespace", "acme", "--replace"), "takes no --namespace"),
    ]:
        with pytest.raises(RuntimeError, match=remedy):
            run("import", *words, "--collection", copy)
    run("import", one, "--collection", copy, "--replace")
    assert run("query", copy, "--count") == "4\n"


def test_a_whole_export_has_the_schema_and_the_tenants_of_its_moment(client, notes, run, tmp_path):
    def export(*flags):
        run("export", notes, "--to", tmp_path / "all.parquet", "--overwrite", *flags)
        return pq.read_table(tmp_path / "all.parquet")

    client.add_collection_field(notes, "later", DataType.INT64, nullable=True)
    first, then = export(), moment()
    assert "later" in first.column_names
    client.drop_partition(notes, "acme")
    client.release_collection(notes)
    assert export("--at", then) == first


def test_a_column_becomes_more_namespaces_than_a_page_lists(server, name, run, tmp_path):
    file = tmp_path / "rows.csv"
    lines = "id,tenant,text\n" + "".join(f"1,t{number},some words\n" for number in range(1010))
    command = ("import", file, "--collection", name, "--rename", "tenant=$namespace")
    file.write_text(lines + "1,,nobody\n")
    with pytest.raises(RuntimeError, match="line 1012"):
        run(*command)
    file.write_text(lines)
    run(*command)
    names = sorted(f"t{number}" for number in range(1010))
    assert run("namespaces", name).split() == names
    answer = requests.post(f"{server.uri}/v2/admin/export", json={"collection": name}, timeout=120)
    exported = pq.ParquetFile(io.BytesIO(answer.content))
    assert (exported.num_row_groups, exported.schema.names) == (1, ["$namespace", "id", "text"])
    assert sorted(exported.read()["$namespace"].to_pylist()) == names


def test_commands_read_one_tenant(notes, run):
    assert json.loads(run("namespaces", notes, "--prefix", "ac", "--json")) == ["acme", "acme2"]
    flags = ("--namespace", "zoë", "--limit", 1, "--json")
    assert json.loads(run("query", notes, *flags)) == [{"id": -3, "text": "zoë"}]
    (hit,) = json.loads(run("search", notes, "[17, 0]", *flags))
    assert (hit["id"], hit["entity"]) == (17, {"id": 17, "text": "zoë"})


def test_changes_name_their_tenant(client, name, run, holdfast, server, tmp_path):
    create(client, name)
    since = moment()
    # One log record has the rows of several tenants.
    rows = [{"$namespace": it, "id": key, "text": it, "vector": [1, 2]} for key in KEYS for it in TENANTS]
    (tmp_path / "rows.json").write_text(json.dumps(rows))
    run("import", tmp_path / "rows.json", "--collection", name)
    spoilt = spoil(client, name)

    def replay(*flags):
        text = run("changes", name, "--since", since, *flags)
        assert "$key" not in text
        first, *changes = map(json.loads, text.splitlines())
        assert [it["name"] for it in first["definition"]["fields"] if it.get("is_primary")] == ["id"]
        state = {}
        for change in changes:
            if change["op"] == "insert":
                state.setdefault(change["namespace"], {})[change["key"]] = change["row"]["text"]
            elif change["op"] == "delete":
                del state[change["namespace"]][change["key"]]
        return state

    assert replay() == spoilt
    for tenant in TENANTS[1:3]:
        assert replay("--namespace", tenant, "--batch-bytes", 1) == {tenant: spoilt[tenant]}
    batches = holdfast.Admin(server.uri).changes(name, since=datetime.fromisoformat(since), namespace="acme")
    seen = [(it.namespace, it.key) for batch in batches for it in batch.changes if it.key is not None]
    assert seen == [("acme", key) for key in [*KEYS, -3, 1, 99]]


def test_the_history_names_no_stored_key(client, name, run):
    schema = client.create_schema(enable_namespace=True)
    schema.add_field("id", DataType.VARCHAR, max_length=9, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
    client.create_collection(name, schema=schema)
    client.alter_collection_field(name, "id", {"max_length": 99})
    assert re.findall(r"field (\S+) altered", run("history", name)) == ["id"]


def test_copies_keep_or_get_namespaces(client, name, server, start_server, tmp_path, new_name):
    target = start_server()
    there = MilvusClient(target.uri, dedicated=True)

    def copy(collection, *flags):
        return Operator(target, tmp_path).run("copy", "--from", server.uri, "--collection", collection, *flags)

    fill(client, name, properties={"namespace.sharding.enabled": "false"})
    assert "16 rows verified" in copy(name)
    assert contents(there, name) == FIRST
    client.drop_partition(name, "acme")
    put(client, name, "newcomer", [1], "new")
    with pytest.raises(RuntimeError, match=r'differ: \["acme", "newcomer"\]'):
        copy(name)
    copy(name, "--update")
    assert contents(there, name) == contents(client, name)

    for kind, tenants in [(DataType.VARCHAR, ["a", 'b"c']), (DataType.INT64, [-1, 7])]:
        keyed = new_name("keyed")
        schema = client.create_schema(auto_id=True)
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("tenant", kind, max_length=9, is_partition_key=True)
        schema.add_field("text", DataType.VARCHAR, max_length=9)
        schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
        client.create_collection(keyed, schema=schema, index_params=client.prepare_index_params("vector"))
        keys = list(
            client.insert(keyed, [{"tenant": it, "text": "x", "vector": [1, 2]} for it in tenants * 200])["ids"]
        )
        flag = ("--namespaces-from", f"{keyed}.tenant")
        assert "400 rows verified" in copy(keyed, *flag)
        stray = {"tenant": tenants[0], "text": "x", "vector": [1, 2]}
        there.insert(keyed, stray, namespace="stray")
        copy(keyed, *flag, "--update", "--yes")
        assert contents(there, keyed) == {str(it): dict.fromkeys(keys[at::2], "x") for at, it in enumerate(tenants)}
        with pytest.raises(RuntimeError, match="another --namespaces-from"):
            copy(keyed)


@pytest.mark.slow
def test_the_console_shows_and_restores_one_tenant(client, notes, server):
    then = round(datetime.fromisoformat(moment()).timestamp() * 1000)
    spoilt = spoil(client, notes)
    with run_chromium() as browser:
        page = new_page(browser)
        page.goto(f"{server.http}/ui/#/collection?name={notes}")
        link(page, "zoë").click()
        expect(page.get_by_role("row").filter(has_text="zoë")).to_have_count(2)
        link(page, "Similar to 17").click()
        expect(field(page, "Hits")).to_contain_text("zoë")
        expect(field(page, "Hits")).not_to_contain_text("acme")
        link(page, "Namespaces").click()
        enter(page, "Namespace", "acme2")
        button(page, "Row 17").click()
        expect(page.get_by_role("dialog", name="Row 17")).to_contain_text("acme2")
        page.keyboard.press("Escape")

        page.goto(f"{server.http}/ui/#/timeline?name={notes}&at={then}")
        link(page, "acme").click()
        button(page, "Restore the namespace").click()
        confirm(page, "Restore", "acme")
    assert contents(client, notes) == spoilt | {"acme": FIRST["acme"]}
