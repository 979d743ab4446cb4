"""Every method of the two pymilvus clients: a test calls those that work, and the others report that they are not built.

If a new version of pymilvus has a new method, this fails until somebody decides what to do about it.
"""

import inspect
import re
from pathlib import Path

import grpc
import pytest
from channel import authorization
from pymilvus import AsyncMilvusClient, MilvusClient, MilvusException

NOT_BUILT = 3000
SUITE = Path(__file__).parents[1]
#: The asynchronous client of pymilvus has these methods, but they call others that do not exist.
BROKEN = {"flush_all", "get_compaction_plans", "get_flush_all_state", "update_replicate_configuration"}
#: These only create objects, among them those for the calls above.
LOCAL = {"create_field_schema", "create_struct_field_schema"}


def everything(messages):
    """Everything that a generator of either kind returns."""
    if not inspect.isasyncgen(messages):
        return list(messages)

    async def collect():
        return [m async for m in messages]

    return collect()


#: Method -> a call that a complete Milvus would accept. `c` is a client of either kind, `n` a collection.
NOT_BUILT_CALLS = {
    "create_row_policy": lambda c, n: c.create_row_policy(n, "p", "permissive", "query", "id > 0"),
    "update_row_policy": lambda c, n: c.update_row_policy(n, "p", "permissive", "query", "id > 0"),
    "drop_row_policy": lambda c, n: c.drop_row_policy(n, "p"),
    "list_row_policies": lambda c, n: c.list_row_policies(n),
    "set_rls_principal_tags": lambda c, n: c.set_rls_principal_tags(n, "u", {"a": "b"}),
    "get_rls_principal_tags": lambda c, n: c.get_rls_principal_tags(n, "u"),
    "delete_rls_principal_tags": lambda c, n: c.delete_rls_principal_tags(n, "u"),
    "list_rls_principals": lambda c, n: c.list_rls_principals(n),
    "dump_messages": lambda c, n: everything(c.dump_messages("p", {"id": "1", "wal_name": "RocksMQ"})),
    "get_refresh_external_collection_progress": lambda c, n: c.get_refresh_external_collection_progress(1),
    "list_refresh_external_collection_jobs": lambda c, n: c.list_refresh_external_collection_jobs(n),
    "refresh_external_collection": lambda c, n: c.refresh_external_collection(n),
}


def methods(kind):
    return {name for name, _ in inspect.getmembers(kind, callable) if not name.startswith("_")}


def is_refusal(error):
    """Whether an exception reports in words that something is not built, in a form that `except MilvusException`
    catches.
    """
    return isinstance(error, MilvusException) and error.code == NOT_BUILT and "not built" in error.message


@pytest.fixture(scope="module")
def collection(shared_client, module_collection):
    shared_client.create_collection(module_collection, dimension=2)
    return module_collection


@pytest.mark.parametrize("method", sorted(NOT_BUILT_CALLS))
@pytest.mark.filterwarnings("ignore:.*is unsupported by Milvus:FutureWarning")
def test_what_is_not_built_says_so(client, collection, method):
    with pytest.raises((grpc.RpcError, MilvusException)) as caught:
        NOT_BUILT_CALLS[method](client, collection)
    assert is_refusal(caught.value), caught.value


@pytest.mark.filterwarnings("ignore:.*is unsupported by Milvus:FutureWarning")
async def test_what_is_not_built_says_so_to_the_asynchronous_client(server, collection):
    client = AsyncMilvusClient(server.uri)
    assert NOT_BUILT_CALLS.keys() <= methods(AsyncMilvusClient)
    try:
        # This client sends no login with calls that answer with a stream.
        streams = {"dump_messages"} if authorization(server.uri) else set()
        for method in NOT_BUILT_CALLS.keys() - BROKEN - streams:
            call = NOT_BUILT_CALLS[method]
            try:
                answer = await call(client, collection)
            except (grpc.RpcError, MilvusException) as error:
                assert is_refusal(error), (method, error)
            else:
                raise AssertionError(f"{method} answered {answer!r}")
    finally:
        await client.close()


@pytest.mark.parametrize(
    ("kind", "files"),
    [(MilvusClient, "test_*.py"), (AsyncMilvusClient, "test_async.py")],
    ids=["MilvusClient", "AsyncMilvusClient"],
)
def test_every_other_method_is_called_by_a_test(kind, files):
    called = set()
    for file in SUITE.rglob(files):
        if file.name != Path(__file__).name:
            called |= set(re.findall(r"\.(\w+)\(", file.read_text()))
    untested = (
        methods(kind) - NOT_BUILT_CALLS.keys() - LOCAL - called - (BROKEN if kind is AsyncMilvusClient else set())
    )
    assert not untested, f"no test calls {sorted(untested)}"
    built = NOT_BUILT_CALLS.keys() & called
    assert not built, f"some test calls methods that are listed as missing: {sorted(built)}"
