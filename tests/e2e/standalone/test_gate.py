"""Every way in or out passes the same privileges, denials, rates and quotas."""

import base64
import contextlib
import json
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
import requests
from backups import moment
from expect import PARAMETER, refused
from pymilvus import AnnSearchRequest, DataType, MilvusClient, MilvusException, RRFRanker
from pymilvus.grpc_gen import milvus_pb2
from server import PROJECT, Server, find_binary, run_holdfast, wait_until

pytestmark = pytest.mark.process

PROTO = PROJECT / "proto"
PASSWORD = "password-of-everybody"
VECTOR = [0.5] * 64
QUOTA_EXCEEDED, TOO_MANY_COLLECTIONS = 9, 102


def rows(count, first=0):
    return [{"id": i, "vector": VECTOR} for i in range(first, first + count)]


class Login:
    """A user in a database, with pymilvus, REST and the commands."""

    def __init__(self, server, user, database):
        self.server, self.user, self.database = server, user, database
        self.folder = server.data_dir.parent
        self.client = MilvusClient(server.uri, token=f"{user}:{PASSWORD}", db_name=database, dedicated=True)
        (self.folder / user).write_text(f"{user}:{PASSWORD}")
        self.flags = ["--server", server.grpc_address, "--token-file", str(self.folder / user)]

    def run(self, words):
        done = run_holdfast(*words.split(), *self.flags, timeout=120)
        if done.returncode:
            raise RuntimeError(done.stderr)
        return done.stdout

    def rest(self, route, **body):
        url, body = f"{self.server.uri}/v2/vectordb/{route}", {"dbName": self.database, **body}
        answer = requests.post(url, json=body, auth=(self.user, PASSWORD), timeout=60).json()
        if answer["code"]:
            raise RuntimeError(answer["message"])
        return answer["data"]

    def download(self):
        url, body = f"{self.server.uri}/v2/admin/export", {"database": self.database, "collection": "c"}
        answer = requests.post(url, json=body, auth=(self.user, PASSWORD), timeout=60)
        if not answer.ok:
            raise RuntimeError(answer.json()["message"])

    def start_import(self, count, **row):
        name = f"{self.database}_{count}.json"
        if not (file := self.folder / "imports" / name).exists():
            file.write_text(json.dumps([plain | row for plain in rows(count)]))
        return self.rest("jobs/import/create", collectionName="c", files=[[name]])

    def end_of(self, job):
        def ended():
            state = self.rest("jobs/import/describe", **job)
            return state["state"] in ("Completed", "Failed") and state

        return wait_until("the import has ended", ended, 60)

    def count(self):
        return self.client.query("c", output_fields=["count(*)"])[0]["count(*)"]


@pytest.fixture(scope="module")
def root(tmp_path_factory, _servers):
    folder = tmp_path_factory.mktemp("gate")
    (folder / "imports").mkdir()
    env = {
        "HOLDFAST_AUTH__ENABLED": "true",
        "HOLDFAST_AUTH__ROOT_PASSWORD": PASSWORD,
        "HOLDFAST_AUDIT__FILE": str(folder / "audit"),
        "HOLDFAST_IMPORT__LOCATION": str(folder / "imports"),
    }
    server = Server(folder / "data", folder / "log", env=env).start()
    _servers.append(server)
    try:
        login = Login(server, "root", "default")
        with contextlib.closing(login.client):
            yield login
    finally:
        _servers.remove(server)
        server.kill9()


@pytest.fixture
def new_user(root):
    """Makes a user with these privileges in a database. Its role has the same name."""
    with contextlib.ExitStack() as clients:

        def make(database, *privileges):
            name = f"user{len(root.client.list_roles())}"
            root.client.create_user(name, PASSWORD)
            root.client.create_role(name)
            root.client.grant_role(name, name)
            for privilege in privileges:
                root.client.grant_privilege_v2(name, privilege, "*", db_name=database)
            login = Login(root.server, name, database)
            clients.callback(login.client.close)
            return login

        yield make


@pytest.fixture
def new_tenant(root, new_user):
    """Makes a database with these properties and the collection `c`, and returns its administrator."""

    def make(properties=None):
        database = f"tenant{len(root.client.list_databases())}"
        root.client.create_database(database, properties=properties)
        tenant = new_user(database, "DatabaseAdmin", "CollectionAdmin")
        tenant.client.create_collection("c", dimension=len(VECTOR), consistency_level="Strong")
        return tenant

    return make


#: Properties of a database, each with a value that admits nothing.
WRITING, READING, DDL = ((f"database.force.deny.{kind}", True) for kind in ("writing", "reading", "collectionDDL"))
INSERTS, DELETES, IMPORTS = ((f"database.{kind}Rate.max.mb", 0) for kind in ("insert", "delete", "bulkLoad"))
SEARCHES, QUERIES = ("database.searchRate.max.vps", 0), ("database.queryRate.max.qps", 0)
DISK, COLLECTIONS = ("database.diskQuota.mb", 0), ("database.max.collections", 1)
ROWS_IN, COLLECTION_IN = {WRITING, INSERTS, DISK}, {WRITING, DDL, DISK, COLLECTIONS}
ANN = AnnSearchRequest([VECTOR], "vector", {}, limit=1)

#: The calls and kinds of task that move rows: what must stop each, and a function or the words of a command.
WAYS = {
    "Insert": (ROWS_IN, lambda it: it.client.insert("c", rows(1))),
    "Upsert": (ROWS_IN, lambda it: it.rest("entities/upsert", collectionName="c", data=rows(1))),
    "Update": (ROWS_IN, lambda it: it.rest("entities/update", collectionName="c", filter="id > 0", set={"n": 1})),
    "Delete": ({WRITING, DELETES}, lambda it: it.client.delete("c", filter="id > 0")),
    "TruncateCollection": ({WRITING, DDL}, lambda it: it.client.truncate_collection("c")),
    "Import": ({WRITING, IMPORTS, DISK}, lambda it: it.start_import(1)),
    "Search": ({READING, SEARCHES}, lambda it: it.client.search("c", [VECTOR])),
    "HybridSearch": ({READING, SEARCHES}, lambda it: it.client.hybrid_search("c", [ANN], RRFRanker())),
    "Query": ({READING, QUERIES}, lambda it: it.client.query("c", "id >= 0")),
    "Query of the past": ({READING, QUERIES}, lambda it: it.client.query(f"c@{moment()}", "id >= 0")),
    "Download": ({READING, QUERIES}, lambda it: it.download()),
    "Changes": ({READING, QUERIES}, "changes {db}.c --since {then}"),
    "CreateSnapshot": ({DISK}, lambda it: it.client.create_snapshot("second", "c")),
    "RestoreSnapshot": (COLLECTION_IN, lambda it: it.client.restore_snapshot("first", "c", "copy")),
    "Branch": (COLLECTION_IN, "branch {db}.c {db}.copy"),
    "Restore": (COLLECTION_IN, "restore collection {db}.c --from {db}"),
    "RestoreAt": (COLLECTION_IN, "restore collection {db}.c --at {then}"),
    "RestoreDropped": (COLLECTION_IN, "restore dropped {db}.gone"),
    "RestoreRows": (ROWS_IN, "restore rows {db}.c --filter id>0 --at {then}"),
    "RestoreNamespace": (ROWS_IN, "restore namespace {db}.c acme --at {then}"),
    "UndoDelete": (ROWS_IN, "restore rows {db}.c --undo-delete 68ae2c1f5d40000L0"),
    "Undo": ({WRITING, DDL}, "restore undo {db}.c"),
}
#: The other kinds of task add nothing to a database, and show no rows.
OTHER_TASKS = {"Create", "List", "Verify", "VerifyByRestore", "Delete", "History", "ListDropped"}


def test_each_way_is_stopped_by_a_missing_privilege_and_by_each_of_its_limits(root, new_tenant, new_user):
    tenant = new_tenant()
    database = tenant.database
    tenant.client.insert("c", rows(3))
    tenant.client.create_snapshot("first", "c")
    tenant.client.create_collection("gone", dimension=2)
    tenant.client.drop_collection("gone")
    root.run(f"backup create {database} --database {database}")
    then = moment()

    def outcome(login, way):
        try:
            login.run(way.format(db=database, then=then)) if isinstance(way, str) else way(login)
        except (MilvusException, grpc.RpcError, RuntimeError) as error:
            return str(error)
        return "admitted"

    onlooker = new_user(database, "DatabaseReadOnly", "DescribeCollection")
    seen = {(name, "permission deny|RecoverDatabase"): outcome(onlooker, way) for name, (_, way) in WAYS.items()}
    for key, value in sorted({limit for limits, _ in WAYS.values() for limit in limits}):
        root.client.alter_database_properties(database, {key: value})
        seen |= {(name, key): outcome(tenant, way) for name, (limits, way) in WAYS.items() if (key, value) in limits}
        root.client.drop_database_properties(database, [key])
    wrong = [f"{name}, {cause}: {said}" for (name, cause), said in seen.items() if not re.search(cause, said)]
    assert not wrong, "\n".join(wrong)
    assert (tenant.client.list_collections(), tenant.count()) == (["c"], 3)


def test_the_table_has_every_call_with_rows_and_every_task():
    def has_rows(message, outer=()):
        inner = (field.message_type for field in message.fields if field.message_type not in (None, *outer))
        return message.name == "FieldData" or any(has_rows(it, (*outer, message)) for it in inner)

    calls = milvus_pb2.DESCRIPTOR.services_by_name["MilvusService"].methods
    assert {it.name for it in calls if has_rows(it.input_type) or has_rows(it.output_type)} <= set(WAYS)
    task = re.search(r"^message Task \{.*?oneof(.*?)^  \}", (PROTO / "admin/backup.proto").read_text(), re.M | re.S)
    kinds = {kind.title().replace("_", "") for kind in re.findall(r"^ +\w+ (\w+) = \d", task[1], re.M)}
    assert "Branch" in kinds
    assert kinds - OTHER_TASKS - set(WAYS) == set()


def test_every_administrative_call_refuses_a_user_without_privileges(root, new_user):
    login = base64.b64encode(f"{new_user('default').user}:{PASSWORD}".encode()).decode()
    seen = {}
    with grpc.insecure_channel(root.server.grpc_address) as channel:
        for file in PROTO.glob("admin/*.proto"):
            for service, body in re.findall(r"^service (\w+) \{(.*?)^\}", file.read_text(), re.M | re.S):
                for name in re.findall(r"^ +rpc (\w+)", body, re.M):
                    call = channel.unary_stream(f"/holdfast.admin.{service}/{name}")
                    answers = [call(b"", metadata=sent, timeout=30) for sent in ([], [("authorization", login)])]
                    for answer in answers:
                        with contextlib.suppress(grpc.RpcError):
                            list(answer)
                    seen[f"{service}.{name}"] = [answer.code().name for answer in answers]
    assert "Changes.Read" in seen
    # It only wraps the other calls of its service.
    del seen["Regions.Run"]
    assert {anonymous for anonymous, _ in seen.values()} == {"UNAUTHENTICATED"}
    admitted = {name for name, (_, user) in seen.items() if user != "PERMISSION_DENIED"}
    assert admitted == {"ApiKeys.Create", "ApiKeys.Drop", "ApiKeys.List"}, "only those about the user's own keys"


def test_a_stream_ends_before_the_first_row_after_a_revocation(root, new_tenant, new_user):
    tenant = new_tenant()
    for revoke in (
        lambda user: root.client.revoke_role(user, user),
        lambda user: root.client.update_password(user, PASSWORD, "another-password"),
        root.client.drop_user,
    ):
        reader = new_user(tenant.database, "CollectionReadOnly", "ReadHistory")
        command = [find_binary(), "changes", f"{tenant.database}.c", "--follow", *reader.flags]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as follower:
            try:
                assert '"definition"' in follower.stdout.readline()
                # Its next call begins meanwhile, and waits for a change.
                reader.count()
                revoke(reader.user)
                tenant.client.insert("c", rows(1))
                assert follower.wait(60) == 1
                assert '"insert"' not in follower.stdout.read()
            finally:
                follower.kill()


def test_restores_that_are_sent_at_once_keep_to_the_number_of_collections(new_tenant):
    client = new_tenant({"database.max.collections": 2}).client
    client.create_snapshot("first", "c")

    def restore(number):
        try:
            client.restore_snapshot("first", "c", f"copy{number}")
        except MilvusException as error:
            return error.code
        return 0

    with ThreadPoolExecutor(3) as pool:
        assert sorted(pool.map(restore, range(3))) == [0, TOO_MANY_COLLECTIONS, TOO_MANY_COLLECTIONS]


def test_an_import_beyond_the_quota_stores_nothing(new_tenant):
    tenant = new_tenant({"database.diskQuota.mb": 0.1})
    assert "imports would add" in tenant.end_of(tenant.start_import(500)).get("reason", "")
    assert tenant.count() == 0
    assert tenant.end_of(tenant.start_import(10))["state"] == "Completed"


def test_the_advice_at_a_full_quota_makes_room(root, new_tenant):
    tenant = new_tenant()
    client = tenant.client

    def refusal():
        try:
            client.upsert("c", rows(1))
        except MilvusException as error:
            return error.message
        return ""

    client.insert("c", rows(1_000))
    client.flush("c")
    root.client.alter_database_properties(tenant.database, {"database.diskQuota.mb": 0.1})
    assert "delete rows" in wait_until("the database is full", refusal)
    client.delete("c", filter="id >= 10")
    client.flush("c")
    client.compact("c")
    wait_until("there is room", lambda: not refusal())


def test_imports_that_wait_for_their_rate_hold_up_no_other_tenant(root, new_tenant):
    slow, other = new_tenant({"database.bulkLoadRate.max.mb": 1e-9}), new_tenant()
    # The first one makes the debt.
    slow.end_of(slow.start_import(1))
    waiting = [slow.start_import(2) for _ in range(5)]
    assert other.end_of(other.start_import(1))["state"] == "Completed"
    assert slow.count() == 1
    root.client.drop_database_properties(slow.database, ["database.bulkLoadRate.max.mb"])
    assert {slow.end_of(job)["state"] for job in waiting} == {"Completed"}


def test_failures_of_imports_and_names_in_metrics_need_a_privilege(root, new_tenant, new_user):
    tenant = new_tenant({"database.queryRate.max.qps": 0})
    job = tenant.start_import(1, id="confidential")
    assert new_user(tenant.database, "Import").end_of(job)["state"] == "Failed"
    with pytest.raises(RuntimeError, match="there is no import"):
        new_user(tenant.database, "DatabaseReadOnly").rest("jobs/import/describe", **job)
    with refused(QUOTA_EXCEEDED, "queryRate"):
        tenant.count()
    for login, is_shown in ((tenant, True), (new_user("default"), False)):
        metrics = requests.get(f"{root.server.http}/metrics", auth=(login.user, PASSWORD), timeout=60).text
        assert (f'limited_requests_total{{database="{tenant.database}"' in metrics) == is_shown


def test_a_tenant_can_not_take_the_window_away(root, new_tenant):
    tenant = new_tenant()
    with refused(PARAMETER, "only the role admin may shorten it to less than 1day"):
        tenant.client.alter_collection_properties("c", {"recovery.window": "0s"})
    tenant.client.alter_collection_properties("c", {"recovery.window": "2d"})


def test_the_least_and_the_longest_window_also_bind_earlier_collections(start_server):
    server = start_server()
    with contextlib.closing(MilvusClient(server.uri)) as client:
        client.create_collection("c", dimension=2, properties={"recovery.window": "0s"})
    server.stop()
    server = start_server(env={"HOLDFAST_RECOVERY__WINDOW_MIN": "1h", "HOLDFAST_RECOVERY__WINDOW_MAX": "7d"})
    with contextlib.closing(MilvusClient(server.uri)) as client:
        with refused(PARAMETER, "at least 1h.*window_min"):
            client.create_collection("d", dimension=2, properties={"recovery.window": "59m"})
        with refused(PARAMETER, "at most 7days.*window_max"):
            client.alter_collection_properties("c", {"recovery.window": "3650d"})
        client.drop_collection("c")
        done = run_holdfast("restore", "dropped", "c", "--server", server.grpc_address, timeout=120)
        assert client.list_collections() == ["c"], done.stderr


def test_the_audit_log_says_who_got_what_and_with_which_key(root, new_user):
    user = new_user("default", "Query").user
    key = requests.post(
        f"{root.server.http}/api-keys", json={"expires_in": "1h"}, auth=("root", PASSWORD), timeout=60
    ).json()
    with contextlib.closing(MilvusClient(root.server.uri, token=key["key"], dedicated=True)) as client:
        client.revoke_role(user, user)

    def recorded():
        lines = map(json.loads, (root.folder / "audit").read_text().split("\n")[:-1])
        found = [(it.get("api_key"), it["details"]) for it in lines if it.get("details", {}).get("role") == user]
        return len(found) == 3 and found

    assert wait_until("the lines are written", recorded) == [
        (None, {"action": "grant", "role": user, "user": user}),
        (None, {"action": "grant", "role": user, "privilege": "Query", "database": "default", "object": "*"}),
        (key["id"], {"action": "revoke", "role": user, "user": user}),
    ]
    assert key["key"] not in (root.folder / "audit").read_text()


def test_the_geometries_of_rows_count_against_the_memory_budget(start_server):
    server = start_server(env={"HOLDFAST_MEMORY_BUDGET": str(128 << 20)})
    corners = [(x, y) for x in range(0, 400, 2) for y in range(0, 400, 2)]
    triangles = ",".join(f"(({x} {y},{x + 1} {y},{x} {y + 1},{x} {y}))" for x, y in corners)
    with contextlib.closing(MilvusClient(server.uri)) as client:
        schema, index = client.create_schema(), client.prepare_index_params()
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
        schema.add_field("g", DataType.GEOMETRY)
        index.add_index("vector", index_type="FLAT", metric_type="L2")
        client.create_collection("c", schema=schema, index_params=index, consistency_level="Strong")
        client.insert("c", [{"id": 1, "vector": [0, 1], "g": f"MULTIPOLYGON ({triangles})"}])
        costly = "st_intersects(g, 'POLYGON ((0 0,0.1 0,0 0.1,0 0))')"
        for _ in ("in memory", "flushed"):
            with refused(QUOTA_EXCEEDED, "st_intersects: memory budget is used up"):
                client.query("c", costly, output_fields=["count(*)"])
            with refused(QUOTA_EXCEEDED, "st_intersects: memory budget is used up"):
                client.search("c", [[0, 1]], filter=costly)
            client.flush("c")
        assert len(client.query("c", "st_intersects(g, 'POINT (0.1 0.1)')", output_fields=["id"])) == 1
