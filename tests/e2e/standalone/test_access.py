"""Users, roles and privileges: pymilvus as an admin and as users, on servers that ask for a login."""

from __future__ import annotations

import base64
import contextlib
import json
import re
import subprocess
import sys
import urllib.error
import urllib.request

import grpc
import pytest
from backups import moment
from expect import PARAMETER, refused
from logins import AUTH, ROOT, http
from pymilvus import MilvusClient, MilvusException
from pymilvus.grpc_gen import milvus_pb2, milvus_pb2_grpc
from server import PROJECT, Server, StartFailed, find_binary, inherited_environment, wait_until
from simple_collection import simple_rows

pytestmark = pytest.mark.process
#: How a refused login looks: as a connection that can't be opened, or as a call that fails later.
NO_LOGIN = "illegal connection params|auth check failure"


@contextlib.contextmanager
def denied(pattern: str = "permission deny"):
    """The body must be refused for who makes the call."""
    with pytest.raises((MilvusException, grpc.RpcError), match=pattern) as caught:
        yield caught


@pytest.fixture(scope="module")
def closed_server(tmp_path_factory, _servers):
    """A server that asks for a login, for most tests of this file."""
    folder = tmp_path_factory.mktemp("access")
    running = Server(folder / "data", folder / "log", env=AUTH | {"HOLDFAST_LOG__FILTER": "debug,h2=info"})
    running.start()
    _servers.append(running)
    yield running
    _servers.remove(running)
    running.stop()


@pytest.fixture
def log_in(closed_server):
    """Makes clients of that server: `log_in("user:password")`."""
    made: list[MilvusClient] = []

    def make(token: str, **options) -> MilvusClient:
        client = MilvusClient(closed_server.uri, token=token, **options)
        made.append(client)
        return client

    yield make
    for client in made:
        client.close()


@pytest.fixture
def root(log_in):
    """The client of `root`."""
    return log_in(ROOT)


@pytest.fixture
def books(root):
    """A loaded collection `books` with three rows."""
    if root.has_collection("books"):
        root.drop_collection("books")
    root.create_collection("books", dimension=4, consistency_level="Strong")
    root.insert("books", [{"id": i, "vector": [i, 1, 1, 1]} for i in range(3)])
    return "books"


@pytest.fixture
def new_user(root, new_name, log_in):
    """Makes users with a role of their own: `new_user(("Search", "books"), …)` returns client, user and role."""

    def make(*grants: tuple[str, str]):
        user, role = f"u{abs(hash(new_name())) % 10**9}", new_name("role")
        root.create_user(user, "users-password")
        root.create_role(role)
        root.grant_role(user, role)
        for privilege, collection in grants:
            root.grant_privilege_v2(role, privilege, collection, db_name="default")
        return log_in(f"{user}:users-password"), user, role

    return make


def test_only_users_get_in(closed_server, log_in, root):
    assert root.list_users() == ["root"] or "root" in root.list_users()
    for token in ("", "root:wrong-password", "nobody:first-root-password", "hf_no_such_key"):
        with denied(NO_LOGIN):
            MilvusClient(closed_server.uri, token=token, timeout=10).list_collections()
    assert log_in(ROOT).list_databases() == ["default"]


def test_a_reader_reads_and_does_nothing_else(root, books, new_user):
    reader, user, role = new_user(("CollectionReadOnly", books))
    assert len(reader.query(books, filter="id >= 0")) == 3
    assert reader.search(books, [[1, 1, 1, 1]], limit=1)[0][0]["id"] == 1
    assert reader.describe_collection(books)["collection_name"] == books
    with denied("PrivilegeInsert: permission deny"):
        reader.insert(books, simple_rows([9]))
    with denied("PrivilegeDropCollection: permission deny"):
        reader.drop_collection(books)
    with denied():
        reader.create_user("another", "users-password")
    with denied():
        reader.grant_role(user, "admin")
    assert root.describe_user(user) == {"user_name": user, "roles": (role,), "description": ""}


def test_the_past_is_read_with_the_privileges_of_today(root, books, new_user):
    reader, _, role = new_user(("CollectionReadOnly", books), ("ReadHistory", books))
    past = f"{books}@{moment()}"
    assert len(reader.query(past, filter="id >= 0")) == 3
    root.revoke_privilege_v2(role, "CollectionReadOnly", books, db_name="default")
    with denied("PrivilegeQuery"):
        reader.query(past, filter="id >= 0")


def test_a_hidden_branch_needs_the_privileges_of_today_for_its_own_collection(root, books, new_user):
    reader, _, role = new_user(("CollectionReadOnly", books), ("ReadHistory", books))
    past = f"{books}@{moment()}"
    root.truncate_collection(books)
    assert len(reader.query(past, filter="id >= 0")) == 3
    root.revoke_privilege_v2(role, "CollectionReadOnly", books, db_name="default")
    with denied("PrivilegeQuery"):
        reader.query(past, filter="id >= 0")
    with denied("PrivilegeSearch"):
        reader.search(past, [[1, 1, 1, 1]], limit=1)

    root.drop_collection(books)
    root.create_collection(books, dimension=4)
    root.grant_privilege_v2(role, "CollectionReadOnly", books, db_name="default")
    with refused(PARAMETER, "only the role admin may read what had its name before"):
        reader.query(past, filter="id >= 0")
    assert len(root.query(past, filter="id >= 0")) == 3


def test_a_snapshot_is_restored_only_under_a_name_that_the_user_may_have(root, books, new_user):
    owner, *_ = new_user(("CollectionAdmin", books))
    owner.create_snapshot("s", books)
    with denied("PrivilegeRestoreSnapshot"):
        owner.restore_snapshot("s", books, "of_somebody_else")
    with denied("PrivilegePinSnapshotData"):
        owner.pin_snapshot_data("s", books)
    job = root.restore_snapshot("s", books, "of_somebody_else")
    with refused(PARAMETER, "not found"):
        owner.get_restore_snapshot_state(job)
    wait_until("it is restored", lambda: root.get_restore_snapshot_state(job).progress == 100)
    root.drop_collection("of_somebody_else")


def test_lists_show_what_the_user_may_see(root, books, new_user):
    hidden, database = "hidden_collection", "hidden_database"
    root.create_collection(hidden, dimension=2)
    root.create_database(database)
    try:
        reader, *_ = new_user(("Search", books))
        assert reader.list_collections() == [books]
        assert reader.list_databases() == ["default"]
        assert new_user()[0].list_databases() == []
        assert hidden in root.list_collections() and database in root.list_databases()
        messages = []
        for name in (hidden, "absent_collection"):
            with denied() as caught:
                reader.query(name, filter="id >= 0")
            messages.append(str(caught.value).replace(name, "NAME"))
        assert messages[0] == messages[1]
    finally:
        root.drop_collection(hidden)
        root.drop_database(database)


def test_changes_take_effect_at_once(root, books, new_user, log_in, closed_server):
    writer, user, role = new_user(("CollectionReadWrite", books))
    writer.insert(books, [{"id": 7, "vector": [7, 1, 1, 1]}])
    root.revoke_privilege_v2(role, "CollectionReadWrite", books, db_name="default")
    with denied():
        writer.delete(books, ids=[7])
    root.grant_role(user, "admin")
    writer.delete(books, ids=[7])
    root.revoke_role(user, "admin")
    with denied():
        writer.delete(books, ids=[7])
    writer.update_password(user, "users-password", "changed-password")
    with denied(NO_LOGIN):
        writer.list_collections()
    changed = log_in(f"{user}:changed-password")
    changed.list_collections()
    with refused(PARAMETER, "old password not correct"):
        changed.update_password(user, "users-password", "other-password")
    changed.update_user(user, "a description")
    assert root.describe_user(user)["description"] == "a description"
    root.update_password(user, "an admin need not know it", "reset-password")
    with denied(NO_LOGIN):
        changed.list_collections()
    reset = log_in(f"{user}:reset-password")
    root.drop_user(user)
    with denied(NO_LOGIN):
        reset.list_collections()


def test_roles_are_described_as_milvus_does(root, books, new_name):
    role = new_name("role")
    root.create_role(role)
    assert {role, "admin", "public"} <= set(root.list_roles())
    root.grant_privilege(role, "Collection", "Insert", books)
    root.grant_privilege(role, "Global", "CreateCollection", "*")
    root.grant_privilege_v2(role, "CollectionReadOnly", books, db_name="default")
    root.grant_privilege_v2(role, "ClusterReadOnly", "*", db_name="*")
    shown = root.describe_role(role)
    granted = {(g["privilege"], g["object_type"], g["object_name"], g["db_name"]) for g in shown["privileges"]}
    assert granted == {
        ("Insert", "Collection", books, "default"),
        ("CreateCollection", "Global", "*", "default"),
        ("CollectionReadOnly", "Global", books, "default"),
        ("ClusterReadOnly", "Global", "*", "*"),
    }
    assert {g["grantor_name"] for g in shown["privileges"]} == {"root"}
    root.alter_role(role, "a description")
    assert root.describe_role(role)["description"] == "a description"
    with refused(PARAMETER, "privilege name"):
        root.grant_privilege_v2(role, "NoSuchPrivilege", books)
    with refused(PARAMETER, "cluster level"):
        root.grant_privilege_v2(role, "ClusterAdmin", books, db_name="default")
    with refused(PARAMETER, "REVOKE"):
        root.drop_role(role)
    root.revoke_privilege(role, "Collection", "Insert", books)
    assert len(root.describe_role(role)["privileges"]) == 3
    root.drop_role(role, force_drop=True)
    assert role not in root.list_roles()


def test_privilege_groups(root, books, new_user, new_name):
    group = new_name("group")
    root.create_privilege_group(group)
    root.add_privileges_to_group(group, ["Query", "Search"])
    listed = {g["privilege_group"]: set(g["privileges"]) for g in root.list_privilege_groups()}
    assert listed[group] == {"Query", "Search"}
    assert "Insert" in listed["CollectionReadWrite"] and "CreateDatabase" in listed["ClusterAdmin"]
    reader, _, role = new_user((group, books))
    assert len(reader.query(books, filter="id >= 0")) == 3
    root.remove_privileges_from_group(group, ["Query"])
    with denied("PrivilegeQuery"):
        reader.query(books, filter="id >= 0")
    with refused(PARAMETER, "is used by role"):
        root.drop_privilege_group(group)
    root.revoke_privilege_v2(role, group, books, db_name="default")
    root.drop_privilege_group(group)


def test_a_backup_of_users_and_roles_is_restored(closed_server, start_server, root, books, new_user):
    _, user, role = new_user(("CollectionReadOnly", books))
    other = start_server(env=AUTH)

    def service(server):
        channel = grpc.insecure_channel(server.grpc_address)
        return milvus_pb2_grpc.MilvusServiceStub(channel)

    login = [("authorization", base64.b64encode(ROOT.encode()).decode())]
    backup = service(closed_server).BackupRBAC(milvus_pb2.BackupRBACMetaRequest(), metadata=login)
    assert "users-password" not in str(backup) and "$argon2id$" in str(backup)
    request = milvus_pb2.RestoreRBACMetaRequest(RBAC_meta=backup.RBAC_meta)
    assert service(other).RestoreRBAC(request, metadata=login).code == 0
    restored = MilvusClient(other.uri, token=f"{user}:users-password")
    assert restored.describe_user(user)["roles"] == (role,)
    assert "already exists" in service(other).RestoreRBAC(request, metadata=login).reason
    restored.close()


@pytest.mark.parametrize(
    ("privilege", "route", "request_", "data"),
    [
        ("Insert", "insert", {"data": [{"id": 5, "vector": [5, 1, 1, 1]}]}, {"insertCount": 1, "insertIds": [5]}),
        ("Upsert", "upsert", {"data": [{"id": 1, "vector": [1, 1, 1, 1]}]}, {"upsertCount": 1, "upsertIds": [1]}),
        ("Upsert", "update", {"id": 1, "set": {"vector": [1, 1, 1, 1]}}, None),
        ("Delete", "delete", {"id": 2}, {"deleteCount": 1}),
        ("Search", "search", {"data": [[2, 1, 1, 1]], "limit": 1}, [{"id": 2, "distance": 1.0}]),
        ("Search", "hybrid_search", {"search": [{"data": [[2, 1, 1, 1]], "limit": 1}], "limit": 1}, None),
        ("Query", "get", {"id": 1, "outputFields": ["id"]}, [{"id": 1}]),
    ],
)
def test_one_privilege_is_enough_for_its_route(closed_server, books, new_user, privilege, route, request_, data):
    # The route needs the schema of the collection too, which its users may see.
    _, user, _ = new_user((privilege, books))

    def call(route: str, request: dict) -> dict:
        body = json.dumps({"collectionName": books, **request}).encode()
        headers = {"Authorization": f"Bearer {user}:users-password", "Content-Type": "application/json"}
        asked = urllib.request.Request(f"{closed_server.uri}/v2/vectordb/entities/{route}", body, headers)
        with urllib.request.urlopen(asked, timeout=30) as answer:
            return json.loads(answer.read())

    answer = call(route, request_)
    assert answer["code"] == 0, answer
    assert data is None or answer["data"] == data
    other = "query" if privilege != "Query" else "insert"
    with pytest.raises(urllib.error.HTTPError, match="403"):
        call(other, {"filter": "id >= 0", "data": [{"id": 9, "vector": [1, 1, 1, 1]}]})


def test_metrics_can_be_open(start_server):
    open_metrics = start_server(env=AUTH | {"HOLDFAST_AUTH__OPEN_METRICS": "true"})
    assert http(open_metrics, "/metrics")[0] == 200
    assert http(open_metrics, "/version")[0] == 401


def test_the_status_names_only_collections_that_the_user_may_see(closed_server, root, books, new_user):
    root.create_collection("hidden_from_watchers", dimension=2)

    def named(login: str) -> set[str]:
        status, report = http(closed_server, "/status", login)
        assert status == 200, report
        return {served["name"] for served in json.loads(report)["collections"]}

    _, user, role = new_user(("Search", books))
    root.grant_privilege_v2(role, "DescribeResourceGroup", "*", db_name="*")
    assert named(f"{user}:users-password") == {books}
    assert named(ROOT) >= {books, "hidden_from_watchers"}
    root.drop_collection("hidden_from_watchers")


def test_nodes_and_sizes_are_shown_to_those_who_may_see_the_status(closed_server, root, new_user):
    _, user, role = new_user()

    def nodes() -> dict[str, dict]:
        login = [("authorization", base64.b64encode(f"{user}:users-password".encode()).decode())]
        with grpc.insecure_channel(closed_server.grpc_address) as channel:
            asked = milvus_pb2.GetMetricsRequest(request='{"metric_type": "system_info"}')
            answer = milvus_pb2_grpc.MilvusServiceStub(channel).GetMetrics(asked, metadata=login)
        return {node["infos"]["type"]: node["infos"] for node in json.loads(answer.response)["nodes_info"]}

    outline = nodes()
    assert set(outline) == {"proxy", "rootcoord", "datacoord", "querycoord"}
    assert {value for node in outline.values() for value in node["hardware_infos"].values()} == {None}
    assert outline["rootcoord"]["system_info"]["deploy_mode"] == "STANDALONE"
    root.grant_privilege_v2(role, "DescribeResourceGroup", "*", db_name="*")
    assert nodes()["querynode"]["hardware_infos"]["memory"] > 0


def test_a_grant_on_an_alias_is_refused_unless_it_is_true(root, books, new_user):
    user, _, role = new_user()
    root.create_alias(books, "shelf")
    with refused(PARAMETER, "shelf is an alias.*grant it on books"):
        root.grant_privilege_v2(role, "Query", "shelf", db_name="default")
    with refused(PARAMETER, "shelf is an alias"):
        root.grant_privilege(role, "Collection", "Query", "shelf")
    assert root.describe_role(role)["privileges"] == []
    for name in (books, "shelf"):
        root.grant_privilege_v2(role, "Query", name, db_name="default")
    assert len(user.query("shelf", filter="id >= 0")) == 3
    root.drop_alias("shelf")


def test_api_keys(closed_server, log_in, new_user, books):
    _, user, _ = new_user(("Search", books))
    login = f"{user}:users-password"
    status, made = http(closed_server, "/api-keys", login, "POST", {"expires_in": "1h", "description": "for a test"})
    assert status == 200, made
    made = json.loads(made)
    assert log_in(made["key"]).list_collections() == [books]
    listed = json.loads(http(closed_server, "/api-keys", login)[1])
    assert [(key["id"], key["user"]) for key in listed] == [(made["id"], user)]
    assert "key" not in listed[0]
    assert http(closed_server, "/api-keys", made["key"], "POST", {"expires_in": "1h"})[0] == 403
    assert http(closed_server, "/api-keys", login, "POST", {"expires_in": "1h", "user": "root"})[0] == 403
    assert http(closed_server, "/api-keys", login, "POST", {"expires_in": "0s"})[0] == 400
    assert http(closed_server, f"/api-keys/{made['id']}", login, "DELETE")[0] == 204
    with denied(NO_LOGIN):
        log_in(made["key"]).list_collections()


def test_a_first_password_is_generated_and_shown_once(start_server):
    server = start_server(env={"HOLDFAST_AUTH__ENABLED": "true"})
    log = server.log.read_text()
    password = log.split("with the password ", 1)[1].split(".", 1)[0]
    client = MilvusClient(server.uri, token=f"root:{password}")
    assert client.list_users() == ["root"]
    client.close()
    server.restart()
    assert server.log.read_text().count("with the password ") == 1
    MilvusClient(server.uri, token=f"root:{password}").close()
    with pytest.raises(StartFailed, match="root_password"):
        start_server(name="short", env={"HOLDFAST_AUTH__ROOT_PASSWORD": "short"})


def test_without_authentication_everything_goes_on_working(start_server):
    server = start_server()
    client = MilvusClient(server.uri, token="anybody:anything")
    client.create_collection("c", dimension=2)
    client.create_user("early", "users-password")
    client.create_role("early_role")
    client.grant_role("early", "early_role")
    assert client.describe_user("early")["roles"] == ("early_role",)
    client.close()
    assert "auth.enabled" not in server.log.read_text(), "it only listens to this machine"
    server.env |= AUTH
    server.restart()
    assert MilvusClient(server.uri, token="early:users-password").list_collections() == []


def test_the_set_up_of_the_documentation_works(start_server, tmp_path):
    text = (PROJECT / "docs" / "security.md").read_text()
    commands, check, create_key = re.findall(r"```sh\n(.*?)```", text, re.DOTALL)
    session = "".join(re.findall(r"```python\n(.*?)```", text, re.DOTALL))
    settings, _, rest = commands.partition("holdfast standalone")
    assert not rest.strip()
    binary = f"holdfast() {{ '{find_binary()}' \"$@\"; }}\n"
    done = subprocess.run(
        ["bash", "-euc", f"{binary}{settings}env -0"],
        env=inherited_environment(),
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    exported = dict(line.split("=", 1) for line in done.stdout.split("\0") if line.startswith("HOLDFAST_"))
    files = {name: str(tmp_path / value) for name, value in exported.items() if name.endswith("_FILE")}
    server = start_server(env=exported | files)

    def run(program: list[str], code: str) -> str:
        code = code.replace("localhost:19530", server.grpc_address).replace(":9091", f":{server.http_port}")
        options = {"cwd": tmp_path, "env": inherited_environment(), "timeout": 60}
        return subprocess.check_output([*program, code], text=True, **options)

    assert run([sys.executable, "-c"], session) == "['books']\n"
    assert "tier" in run(["bash", "-euc"], binary + check)
    assert "once: hf_" in run(["bash", "-euc"], binary + create_key)
    wait_until("it is audited", lambda: '"call":"CreateCredential"' in (tmp_path / "audit.log").read_text())
