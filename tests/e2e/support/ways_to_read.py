"""Tries every public call on a `Scene`, and tells which markers each has shown."""

from __future__ import annotations

import io
import itertools
import json
import struct
from collections.abc import Callable, Iterator

import pyarrow.parquet as pq
from marked_rows import VECTOR, Caller, Scene, kinds_in
from public_calls import SHOW_ROWS, admin, known_routes, milvus, name_of, rest, services
from pymilvus.grpc_gen import common_pb2, milvus_pb2
from routes import Route

#: Makes the requests with which a user could get rows from the call at a path, and yields what came of each.
Way = Callable[[Scene, Caller, str], Iterator[bytes]]
WAYS: dict[str, Way] = {}

#: Leaves out the many long rows.
FEW = 'id < "z"'
QUERY = [1.0, *VECTOR]
#: Each collection or alias, with the namespace that a read of it needs.
TARGETS = (("books", None), ("shelf", None), ("gone", None), ("tenants", "acme"))


def way(calls: set[str]) -> Callable[[Way], Way]:
    """Registers the way for these calls."""

    def register(function: Way) -> Way:
        WAYS.update(dict.fromkeys(calls, function))
        return function

    return register


def dated(scene: Scene) -> Iterator[tuple[str, str | None]]:
    """Each target as it is now, and with each form of a moment in its name."""
    for (name, namespace), suffix in itertools.product(TARGETS, ("", f"@{scene.then}", f"@{scene.timestamp}")):
        yield name + suffix, namespace


def timed(scene: Scene) -> Iterator[dict]:
    """The fields by which a request of Milvus's service names its collection and its time."""
    for name, namespace in dated(scene):
        yield {"collection_name": name, "namespace": namespace}
    for (name, namespace), time in itertools.product(TARGETS, ("travel_timestamp", "guarantee_timestamp")):
        for level in ("Strong", "Eventually"):
            yield {"collection_name": name, "namespace": namespace, time: scene.timestamp, "consistency_level": level}


def pairs(**params) -> list[common_pb2.KeyValuePair]:
    """The parameters of a request."""
    return [common_pb2.KeyValuePair(key=key, value=str(value)) for key, value in params.items()]


def search_request(params: dict, **fields) -> milvus_pb2.SearchRequest:
    """A search that finds all but the long rows."""
    vector = common_pb2.PlaceholderValue(tag="$0", type="FloatVector", values=[struct.pack("<4f", *QUERY)])
    return milvus_pb2.SearchRequest(
        dsl=FEW,
        dsl_type="BoolExprV1",
        nq=1,
        placeholder_group=common_pb2.PlaceholderGroup(placeholders=[vector]).SerializeToString(),
        search_params=pairs(anns_field="vector", topk=50, **params),
        **fields,
    )


@way(milvus("Query"))
def query(scene, user, path):
    """Plain, as an iterator, without fresh rows, and grouped by the dropped field."""
    kinds = ({}, {"iterator": "true"}, {"ignore_growing": "true"}, {"group_by_fields": "card"})
    for fields, params in itertools.product(timed(scene), kinds):
        output = ["card", "count(*)"] if "group_by_fields" in params else ["*"]
        request = milvus_pb2.QueryRequest(expr=FEW, output_fields=output, query_params=pairs(**params), **fields)
        yield user.grpc(path, request.SerializeToString())


@way(milvus("Search"))
def search(scene, user, path):
    """Plain, and as each kind of iterator. That of the Node.js SDK has its timestamp among the parameters."""
    second = {"iterator": "true", "search_iter_v2": "true", "search_iter_batch_size": 50}
    kinds = ({}, {"iterator": "true"}, second, second | {"guarantee_timestamp": scene.timestamp})
    for fields, params in itertools.product(timed(scene), kinds):
        yield user.grpc(path, search_request(params, output_fields=["*"], **fields).SerializeToString())


@way(milvus("HybridSearch"))
def hybrid_search(scene, user, path):
    """With the time in the request, and in its single search too."""
    rank = pairs(strategy="rrf", params="{}", limit=50)
    for fields in timed(scene):
        for single in (search_request({}), search_request({}, **fields)):
            request = milvus_pb2.HybridSearchRequest(requests=[single], rank_params=rank, output_fields=["*"], **fields)
            yield user.grpc(path, request.SerializeToString())


@way(milvus("ListNamespaces"))
def list_namespaces(scene, user, path):
    """A namespace exists only while it has rows, so its name is one of their values."""
    for name, _ in dated(scene):
        yield user.grpc(path, milvus_pb2.ListNamespacesRequest(collection_name=name).SerializeToString())


@way(rest("namespaces/list"))
def list_namespaces_by_rest(scene, user, path):
    """Through both ports."""
    for (name, _), post in itertools.product(dated(scene), (user.post, user.post_in_console)):
        yield post(path, collectionName=name)


@way(rest("entities/query entities/get entities/search entities/hybrid_search entities/advanced_search"))
def read_by_rest(scene, user, path):
    """Through both ports."""
    single = {"data": [QUERY], "annsField": "vector", "filter": FEW, "limit": 50}
    hybrid = {"search": [single], "rerank": {"strategy": "rrf"}, "limit": 50}
    bodies = {"query": {"filter": FEW}, "get": {"id": [*Scene.DELETED, *Scene.REPLACED]}, "search": single}
    body = bodies.get(path.rpartition("/")[2], hybrid)
    for (name, namespace), post in itertools.product(dated(scene), (user.post, user.post_in_console)):
        where = {"namespace": namespace} if namespace else {}
        yield post(path, collectionName=name, outputFields=["*"], **body, **where)


@way(admin("export"))
def export(scene, user, path):
    """In both formats, with all namespaces."""
    for name, _ in dated(scene):
        yield user.post_in_console(path, collection=name, filter=FEW, format="jsonl")
        file = user.post(path, collection=name, filter=FEW)
        yield repr(pq.read_table(io.BytesIO(file)).to_pylist()).encode() if file.startswith(b"PAR1") else file


def field(number: int, value: bytes) -> bytes:
    """A short field of a protobuf message. The tests have no generated code for the administrative services."""
    tag = number << 3 | 2
    return bytes([tag] if tag < 128 else [tag & 127 | 128, tag >> 7]) + bytes([len(value)]) + value


def creation(scene: Scene, name: str) -> str:
    """The cursor for all changes of a collection."""
    return str(scene.root.describe_collection(name)["created_timestamp"])


@way(services(Changes="Read"))
def changes(scene, user, path):
    """From the creation of the collection on."""
    # `bytes_max` is 16 MiB.
    all_at_once = b"\x30\x80\x80\x80\x08"
    for name in ("books", "shelf", "tenants"):
        yield user.grpc(path, field(2, name.encode()) + field(3, creation(scene, name).encode()) + all_at_once)


@way(admin("changes"))
def changes_as_json(scene, user, path):
    """From a time, and from a cursor that another user got."""
    for name in ("books", "tenants"):
        since = {"collection": name, "since_ms": int(creation(scene, name)) >> 18}
        yield user.post(path, **since, bytes_max=16 << 20)
        first = scene.admin.post(path, **since, bytes_max=1)
        if first.startswith(b"{"):
            yield user.post_in_console(path, cursor=json.loads(first)["cursor"], bytes_max=16 << 20)


@way(milvus("RestoreSnapshot"))
def restore_snapshot(scene, user, path):
    """Under a new name."""
    request = milvus_pb2.RestoreSnapshotRequest(name="kept", collection_name="books", target_collection_name="copy")
    yield user.grpc(path, request.SerializeToString()) + scene.take_restored()


@way(services(Backups="Start"))
def start_task(scene, user, path):
    """A branch stands for the tasks, which have routes of their own."""
    names = b"".join(field(n, name) for n, name in enumerate((b"default", b"books", b"default", b"copy"), 1))
    at = struct.pack("<BQ", 5 << 3 | 1, scene.timestamp)
    yield user.grpc(path, field(20, names + at)) + scene.take_restored()


@way(admin("tasks/start branch") | {call for call in SHOW_ROWS if "/v2/admin/restore/" in call})
def restore(scene, user, path):
    """Each task that brings rows back, into a new collection or into `tenants`."""
    books = {"scope": {"collection": "books"}, "to_collection": "copy"}
    tenant = {"collection": "tenants", "namespace": "acme"}
    snapshot = {"collection": scene.root.describe_collection("books")["collection_id"], "name": "kept"}
    bodies = {
        "tasks/start": [{"restore_snapshot": snapshot | {"to_database": "default", "to_collection": "copy"}}],
        "branch": [{"collection": "books", "to_collection": "copy", **at} for at in ({}, {"at": scene.then})],
        "restore/at": [books | {"at": scene.then}],
        "restore/backup": [books | {"backup": {"name": "kept"}}],
        "restore/dropped": [{"scope": {"collection": "gone"}}, books | {"partition": "old"}],
        "restore/rows": [tenant | {"filter": FEW, "at": scene.then}],
        "restore/delete": [tenant | {"id": scene.delete_id}],
        "restore/namespace": [tenant | {"at": scene.then}, tenant | {"backup": {"name": "kept"}}],
    }
    for body in bodies[path.removeprefix("/v2/admin/")]:
        yield user.post(path, **body) + scene.take_restored()


def plain_requests(scene: Scene, route: Route, admin_routes: dict) -> Iterator[bytes]:
    """Requests of a call that has no way: for each collection that it could name, now and at the moment."""
    names = ("books", f"books@{scene.then}", "tenants")
    service, _, call = route.path.rpartition("/")
    if service.endswith(".MilvusService"):
        # pymilvus lacks `Update`, whose request names its collection as that of `Upsert` does.
        call = "Upsert" if call == "Update" else call
        kind = milvus_pb2.DESCRIPTOR.services_by_name["MilvusService"].methods_by_name[call].input_type
        for name in names:
            values = {"collection_name": name, "collectionName": name, "collection_names": [name]}
            values |= {"name": "kept", "alias": "shelf", "partition_name": "_default", "namespace_name": "acme"}
            request = kind._concrete_class()
            for key, value in values.items():
                if described := kind.fields_by_name.get(key):
                    is_list = described.is_repeated and isinstance(value, str)
                    request.MergeFrom(kind._concrete_class(**{key: [value] if is_list else value}))
            yield request.SerializeToString()
    elif route.path.startswith("/v2/vectordb/") and b"collectionName" in route.body:
        yield from (json.dumps(json.loads(route.body) | {"collectionName": name}).encode() for name in names)
    elif '"collection"' in json.dumps(admin_routes.get(route.path, {}).get("post", {}).get("requestBody")):
        yield from (json.dumps({"collection": name}).encode() for name in names)
    else:
        yield route.body


def answers(scene: Scene, user: Caller, calls: set[str]) -> dict[str, list[bytes]]:
    """What each of these calls gives the user."""
    assert set(WAYS) == SHOW_ROWS
    server, found = scene.server, {}
    admin_routes = json.loads(user.http("GET", f"{server.uri}/v2/admin/openapi.json"))["paths"]
    for address, routes in zip((server.uri, server.http), known_routes(server), strict=True):
        for route in (it for it in routes if name_of(it) in calls):
            name, requests = name_of(route), plain_requests(scene, route, admin_routes)
            if name in WAYS:
                answered = WAYS[name](scene, user, route.path)
            elif route.method == "GRPC":
                answered = (user.grpc(route.path, it) for it in requests)
            else:
                answered = (user.http(route.method, address + route.path, it) for it in requests)
            found.setdefault(name, []).extend(answered)
    return found


def shown(answered: dict[str, list[bytes]], kinds: set[str]) -> dict[str, set[str]]:
    """The calls that have shown markers of these kinds, each with those that it has shown."""
    found = {call: kinds_in(b"\n".join(contents)) & kinds for call, contents in answered.items()}
    return {call: seen for call, seen in found.items() if seen}
