"""A command that another one prints works in a shell, whatever the names in it."""

import subprocess

import pytest
from backups import Operator, moment
from server import find_binary
from tenant_notes import contents, create, put

pytestmark = pytest.mark.process


def test_the_undo_of_a_namespace_restore_works_as_printed(server, client, name):
    name, tenants = f"{name}$1", ["-acme", "--json", "o'hara & $sons"]
    create(client, name)
    try:
        then = moment()
        for tenant in tenants:
            put(client, name, tenant, [1], "new")
            said = Operator(server, None).run("restore", "namespace", name, f"--namespace={tenant}", "--at", then)
            assert tenant not in contents(client, name)
            undo = said.split("undoes it: holdfast ")[1].splitlines()[0]
            subprocess.run(["sh", "-c", f'"$0" {undo} --server {server.grpc_address}', find_binary()], check=True)
        assert contents(client, name) == {tenant: {1: "new"} for tenant in tenants}
    finally:
        client.drop_collection(name)
