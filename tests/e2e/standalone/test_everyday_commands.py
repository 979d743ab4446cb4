"""The commands for collections, rows, namespaces and logins, and their habit before they destroy something."""

import shlex

import pytest
from pymilvus import MilvusClient
from server import run_holdfast
from shell import Shell, on_a_terminal
from shell import shell as shell
from shell import write as write

pytestmark = pytest.mark.process

BOOKS = "id,title,year\n1,Dune,1965\n2,Emma,1815\n3,It's,1851\n"


def undo(shell, done: dict) -> None:
    shell(*shlex.split(done["undo"])[1:])


def test_collections_databases_and_aliases(shell, write, name):
    shell("databases", "create", name)
    shell("import", write(BOOKS), "--collection", f"{name}.books")
    shell("aliases", "create", "library", f"{name}.books")
    assert {"name": name, "collections": 1} in shell("databases")
    assert {"database": name, "alias": "library", "collection": "books"} in shell("aliases")
    [listed] = shell("collections", "list", "--database", name)
    assert (listed["name"], listed["rows"], listed["state"]) == ("books", 3, "loaded")
    described = shell("collections", "describe", f"{name}.library")
    assert [(it["field"], it["type"]) for it in described["fields"][:2]] == [("id", "Int64"), ("title", "VarChar")]
    assert (described["aliases"], described["functions"][0]["type"]) == (["library"], "BM25")

    assert "still has collections" in shell.refused("databases", "drop", name)
    assert "is an alias of books" in shell.refused("drop", f"{name}.library", "--dry-run")
    assert "removes: library" in shell.refused("drop", f"{name}.books", "--dry-run")
    assert 'did you mean "library"' in shell.refused("aliases", "drop", f"{name}.libary")
    shell("aliases", "drop", f"{name}.library")
    assert "name the same database" in shell.refused("aliases", "create", "default.shelf", f"{name}.books")
    shell("aliases", "create", f"{name}.shelf", f"{name}.books")
    shell("aliases", "drop", f"{name}.shelf")
    shell("drop", f"{name}.books")
    shell("databases", "drop", name)
    assert name not in [it["name"] for it in shell("databases")]


def test_errors_name_the_nearest_collection_and_the_flags_of_the_command(shell, write, name, tmp_path):
    shell("import", write(BOOKS), "--namespace", "acme")
    for command in (["query"], ["search", "x"], ["drop"], ["namespaces"], ["export", "--to", tmp_path]):
        assert f'did you mean "{name}"' in shell.refused(command[0], f"{name}x", *command[1:]), command
    assert 'no database "defualt": did you mean "default"' in shell.refused("query", f"defualt.{name}")
    assert "choose one with --namespace" in shell.refused("search", name, "dune")
    for command in ("collections", "jobs"):
        assert "give the gRPC port" in run_holdfast(command, "--server", shell.server.http).stderr


def test_a_delete_counts_asks_and_can_be_undone(shell, write, name):
    shell("import", write(BOOKS))
    delete = ("delete", name, "--filter", 'year < 1850 or title == "It\'s"')
    assert shell(*delete, "--dry-run")["effect"] == f"This deletes 2 rows of {name}."
    declined = on_a_terminal(shell, "n", *delete)
    assert declined.returncode == 1 and "This deletes 2 rows" in declined.stderr
    assert shell("query", name, "--count") == 3
    done = shell(*delete)
    assert (done["deleted"], shell("query", name, "--count")) == (2, 1)
    undo(shell, done)
    assert shell("query", name, "--count") == 3
    assert on_a_terminal(shell, "y", *delete).returncode == 0
    assert shell(*delete) == {"deleted": 0, "undo": None}


def test_neither_a_dry_run_nor_a_no_destroys_anything(start_server, write, name):
    shell = Shell(start_server())
    shell("import", write(BOOKS))
    shell("backup", "create", "first")
    deleted = shell("delete", name, "--filter", "id == 1")
    for command in (f"drop {name}", f"store purge {name}", f"store erase {name}", "store trim --keep 0s"):
        assert shell.text(*command.split(), "--dry-run").endswith("Nothing was changed.\n"), command
        declined = on_a_terminal(shell, "", *command.split())
        assert declined.returncode == 1 and "Go on?" in declined.stderr, command
    assert name in shell.text("backup", "delete", "first", "--dry-run")
    assert "Go on?" in on_a_terminal(shell, "no", "backup", "delete", "first").stderr
    undo(shell, deleted)
    assert shell("query", name, "--count") == 3
    assert "Go on?" not in on_a_terminal(shell, "", "backup", "delete", "first", "--yes").stderr
    assert "first" not in shell.text("backup", "list")


@pytest.mark.parametrize("key_flags", [[], ["--generate-key"]], ids=["given keys", "generated keys"])
def test_one_namespace_is_copied_exported_and_dropped(shell, start_server, write, name, tmp_path, key_flags):
    for tenant in ("acme", "-b"):
        shell("import", write(BOOKS), f"--namespace={tenant}", *key_flags)
    rows = shell("query", name, "--namespace", "acme")
    copy = ("copy", "--collection", name, "--namespace")
    shell(*copy, "acme", "--as", "trial")
    other = Shell(start_server())
    for tenant in ("acme", "trial"):
        other(*copy, tenant, "--from", shell.server.uri)
    assert other("namespaces", name) == ["acme", "trial"]
    assert other("query", name, "--namespace", "trial") == rows
    assert len(other("search", name, "dune", "--namespace", "trial")) == 1
    assert (
        other("collections", "describe", name)["properties"].keys()
        == shell("collections", "describe", name)["properties"].keys()
    )

    shell("delete", name, "--namespace", "trial", "--filter", "year > 1900")
    assert "not verified" in shell.refused(*copy, "acme", "--as", "trial")
    assert "is not known" in shell.refused(*copy, "acme", "--as", "trial", "--update")
    shell(*copy, "acme", "--as", "trial", "--update", "--yes")
    assert shell("query", name, "--namespace", "trial") == rows

    for command in (["drop", name], ["export", name, "--to", tmp_path / "acme.parquet"]):
        assert 'no namespace "Acme"' in shell.refused(*command, "--namespace", "Acme")
    assert not (tmp_path / "acme.parquet").exists()
    dropped = shell("drop", name, "--namespace=-b")
    assert shell("namespaces", name) == ["acme", "trial"]
    undo(shell, dropped)
    assert shell("query", name, "--namespace=-b", "--count") == 3


def test_users_roles_and_api_keys(start_server, write, name, tmp_path):
    server = start_server(env={"HOLDFAST_AUTH__ENABLED": "true", "HOLDFAST_AUTH__ROOT_PASSWORD": "open-sesame"})
    (token := tmp_path / "token").write_text("root:open-sesame")
    shell = Shell(server)

    def root(*words):
        return shell(*words, "--token-file", token)

    def count(login: str) -> int:
        client = MilvusClient(server.uri, token=login, dedicated=True)
        try:
            return len(client.query(name, "id > 0"))
        finally:
            client.close()

    root("import", write(BOOKS))
    root("roles", "create", "reader")
    root("roles", "grant", "reader", "CollectionReadOnly", "--on", name)
    assert 'did you mean "reader"' in shell.refused("users", "create", "app", "--role", "redaer", "--token-file", token)
    password = root("users", "create", "app", "--role", "reader")["password"]
    key = root("api-keys", "create", "--user", "app", "--expires-in", "1d")
    assert count(f"app:{password}") == count(key["key"]) == 3
    assert {"name": "app", "roles": ["reader"]} in root("users")
    assert {"name": "reader", "users": ["app"], "privileges": [f"CollectionReadOnly on default.{name}"]} in root(
        "roles"
    )
    assert [it["id"] for it in root("api-keys")] == [key["id"]]

    for privilege, why in (("Insert", "no such grant"), ("Query", "by its grant of CollectionReadOnly")):
        assert why in shell.refused("roles", "revoke", "reader", privilege, "--on", name, "--token-file", token)
    root("api-keys", "drop", key["id"])
    root("roles", "drop", "reader")
    for login in (key["key"], f"app:{password}"):
        with pytest.raises(Exception, match="(?i)permission|auth|connect"):
            count(login)
    root("users", "drop", "app")
    assert [it["name"] for it in root("users")] == ["root"]


def test_commands_have_synonyms(shell):
    assert shell("ctl", "status").keys() == shell("status").keys()
    assert "standalone" in run_holdfast("serve", "--help").stdout


@pytest.mark.parametrize("value", ["True", "False"])
def test_a_copy_of_a_namespace_leaves_the_property_for_given_keys_as_it_was(shell, client, write, name, value):
    shell("import", write(BOOKS), "--namespace", "acme", "--generate-key")
    client.alter_collection_properties(name, {"allow_insert_auto_id": value})
    shell("copy", "--collection", name, "--namespace", "acme", "--as", "trial")
    assert client.describe_collection(name)["properties"].get("allow_insert_auto_id") == value


def test_a_list_of_fields_may_have_spaces(shell, write, name):
    shell("import", write(BOOKS))
    assert shell("query", name, "--fields", "title, year,") == shell("query", name, "--fields", "title,year")
