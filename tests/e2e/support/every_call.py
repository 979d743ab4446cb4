"""One call of every kind, with what it needs. The table in docs/reference/cluster.md says the same."""

from __future__ import annotations

import itertools
import json
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from backups import Operator
from pymilvus import AnnSearchRequest, BulkInsertState, DataType, Function, FunctionType, MilvusClient, RRFRanker
from server import Server, wait_until

BUCKET, ETCD, COORDINATOR, MODEL = "bucket", "etcd", "coordinator", "model"
#: What the error of a call says when it lacks this.
CAUSES = {BUCKET: "object store", ETCD: "etcd at ", COORDINATOR: "coordinator", MODEL: "model server"}
#: For every call. None takes so long unless it is stuck.
WAIT = {"timeout": 60}
ROWS = 40
VECTOR = [0.0, 1.0]
EMBEDDING = Function("dense", FunctionType.TEXTEMBEDDING, ["text"], ["vector"], params={"provider": "tei"})
RERANKER = Function(
    "rank", FunctionType.RERANK, ["text"], params={"reranker": "model", "provider": "tei", "queries": ["a"]}
)


@dataclass(frozen=True)
class Call:
    """A call. It fails if it lacks one of `needs`, and works otherwise."""

    name: str
    needs: frozenset[str]
    run: Callable[[MilvusClient], object]
    #: Whether it can be made any number of times.
    repeats: bool


def calls(needs: tuple[str, ...], repeats: bool, **runs: Callable[[MilvusClient], object]) -> list[Call]:
    """Calls that need the same."""
    return [Call(name, frozenset(needs), run, repeats) for name, run in runs.items()]


def in_parallel(*jobs: Callable[[], object]) -> None:
    """Runs all, and raises the first error."""
    with ThreadPoolExecutor(max(1, len(jobs))) as pool:
        list(pool.map(lambda job: job(), jobs))


def rows(ids, without: str = "") -> list[dict]:
    """Rows for a collection of `create`."""
    made = [{"id": i, "vector": [float(i), 1.0], "text": f"word{i} all"} for i in ids]
    return [{key: value for key, value in row.items() if key != without} for row in made]


def index(client: MilvusClient, field: str = "vector", kind: str = "FLAT", **params):
    """The parameters of one index."""
    made = client.prepare_index_params()
    made.add_index(field, index_type=kind, **(params or {"metric_type": "L2"}))
    return made


def create(client: MilvusClient, name: str, *, loaded=False, auto_id=False, function=None, dim=2) -> None:
    """A collection with two shards."""
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True, auto_id=auto_id)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=dim)
    schema.add_field("text", DataType.VARCHAR, max_length=60_000)
    if function:
        schema.add_function(function)
    indexed = {"index_params": index(client)} if loaded else {}
    client.create_collection(name, schema=schema, num_shards=2, consistency_level="Strong", **indexed, **WAIT)


def equal(found, expected) -> None:
    """An assertion for a lambda."""
    assert found == expected


def count(client: MilvusClient, name: str, condition: str = "") -> int:
    """The number of rows."""
    return client.query(name, condition, output_fields=["count(*)"], **WAIT)[0]["count(*)"]


def pages(iterator) -> list[int]:
    """The keys of all pages, in order."""
    found = [row["id"] for page in iter(lambda: list(iterator.next()), []) for row in page]
    iterator.close()
    return sorted(found)


def start_import(client: MilvusClient, name: str, file: str) -> Callable[[], bool]:
    """Starts an import, and returns a test of whether it is done."""
    connection = client._get_connection()
    job = connection.do_bulk_insert(name, "", [file], **WAIT)
    return lambda: connection.get_bulk_insert_state(job).state == BulkInsertState.ImportCompleted


class Calls:
    """The collections that the calls use, on a server whose files to import are in `folder`."""

    def __init__(self, server: Server, folder: Path):
        self.operator = Operator(server, folder / "backups")
        self.client = client = MilvusClient(server.uri)
        self._keys, self._rounds = itertools.count(1_000), itertools.count()
        self._jobs: list[Callable[[], bool]] = []
        (folder / "rows.json").write_text(json.dumps(rows(range(ROWS))))
        in_parallel(
            *(lambda name=name: create(client, name, loaded=True) for name in ("books", "written", "imported")),
            lambda: create(client, "generated", loaded=True, auto_id=True),
            lambda: create(client, "embedded", loaded=True, function=EMBEDDING),
        )
        client.create_alias("books", "shelf")
        client.insert("books", rows(range(ROWS // 2)))
        client.flush("books")
        client.insert("books", rows(range(ROWS // 2, ROWS)))
        client.insert("embedded", rows([0], without="vector"))
        self.operator.create("first", "--collection", "books")

    def of_rows(self) -> list[Call]:
        """Calls that change no definition."""

        def search(level):
            def run(client):
                (hits,) = client.search(
                    "shelf", [VECTOR], limit=ROWS, output_fields=["text"], consistency_level=level, **WAIT
                )
                equal([hit["id"] for hit in hits], list(range(ROWS)))

            return run

        def write(client):
            a, b, c = itertools.islice(self._keys, 3)
            client.insert("written", rows([a, b]), **WAIT)
            client.upsert("written", rows([b, c]), **WAIT)
            client.upsert("written", [{"id": c, "text": "changed"}], partial_update=True, **WAIT)
            client.delete("written", ids=[a], **WAIT)
            client.delete("written", filter=f"text == 'word{b} all'", **WAIT)
            equal([row["text"] for row in client.get("written", [a, b, c], **WAIT)], ["changed"])

        def generate_keys(client):
            (key,) = client.insert("generated", rows([0], without="id"), **WAIT)["ids"]
            equal(count(client, "generated", f"id == {key}"), 1)

        def iterate(begin):
            def run(client):
                # Its timestamp is then above the last record of the other channel.
                client.upsert("books", rows([ROWS - 1]), **WAIT)
                equal(pages(begin(client)), list(range(ROWS)))

            return run

        both = [AnnSearchRequest([VECTOR], "vector", {"metric_type": "L2"}, 3)] * 2
        return [
            *calls(
                (),
                True,
                **{f"search_{level}": search(level) for level in ("Strong", "Bounded", "Session", "Eventually")},
                hybrid_search=lambda c: equal(
                    c.hybrid_search("books", both, RRFRanker(), limit=1, **WAIT)[0][0]["id"], 0
                ),
                count=lambda c: equal(count(c, "books"), ROWS),
                query_iterator=iterate(lambda c: c.query_iterator("books", batch_size=25, **WAIT)),
                search_iterator=iterate(lambda c: c.search_iterator("books", [VECTOR], batch_size=25, **WAIT)),
                write=write,
                generate_keys=generate_keys,
                search_by_vector=lambda c: equal(len(c.search("embedded", [VECTOR], limit=1, **WAIT)[0]), 1),
                describe_collection=lambda c: equal(c.describe_collection("books", **WAIT)["aliases"], ["shelf"]),
                list_collections=lambda c: c.list_collections(**WAIT).index("books"),
                list_partitions=lambda c: equal(c.list_partitions("books", **WAIT), ["_default"]),
                list_databases=lambda c: c.list_databases(**WAIT).index("default"),
                list_roles=lambda c: c.list_roles(**WAIT).index("admin"),
                list_users=lambda c: c.list_users(**WAIT),
            ),
            *calls(
                (MODEL,),
                True,
                insert_text=lambda c: c.upsert("embedded", rows([0], without="vector"), **WAIT),
                search_text=lambda c: equal(len(c.search("embedded", ["a"], limit=1, **WAIT)[0]), 1),
                rerank=lambda c: equal(len(c.search("books", [VECTOR], limit=2, ranker=RERANKER, **WAIT)[0]), 2),
            ),
            *calls((COORDINATOR,), True, get_load_state=lambda c: c.get_load_state("books", **WAIT)),
            *calls((COORDINATOR, ETCD), True, describe_index=lambda c: c.describe_index("books", "vector", **WAIT)),
            *calls((ETCD,), True, get_collection_stats=lambda c: c.get_collection_stats("books", **WAIT)),
        ]

    def of_definitions(self) -> list[Call]:
        """Calls that can succeed once, in any order, each on something of its own that is made here."""
        client, number = self.client, next(self._rounds)

        def n(name):
            return f"{name}_{number}"

        def make_altered():
            create(client, n("altered"))
            client.create_partition(n("altered"), "dropped")
            client.create_alias(n("altered"), n("dropped_alias"))

        def make_indexed(name):
            create(client, name)
            client.create_index(name, index(client), sync=False)

        def make_filled(name):
            create(client, name, loaded=True)
            client.insert(name, rows(range(ROWS)))

        def truncate(client):
            equal(count(client, n("truncated")), ROWS)
            client.truncate_collection(n("truncated"), **WAIT)

        in_parallel(
            make_altered,
            *(lambda name=name: create(client, n(name)) for name in ("dropped", "renamed")),
            *(lambda name=name: make_indexed(n(name)) for name in ("loaded", "unindexed")),
            *(lambda name=name: make_filled(n(name)) for name in ("released", "truncated", "flushed")),
            lambda: client.create_database(n("dropped")),
            *(lambda name=name: client.create_user(n(name), "password") for name in ("dropped", "member")),
            lambda: client.create_role(n("granted")),
        )
        altered = n("altered")
        return [
            *calls(
                (COORDINATOR, ETCD, BUCKET),
                False,
                create_collection=lambda c: create(c, n("created")),
                drop_collection=lambda c: c.drop_collection(n("dropped"), **WAIT),
                rename_collection=lambda c: c.rename_collection(n("renamed"), n("new_name"), **WAIT),
                alter_collection=lambda c: c.alter_collection_properties(
                    altered, {"collection.ttl.seconds": 99}, **WAIT
                ),
                add_field=lambda c: c.add_collection_field(altered, "n", DataType.INT64, nullable=True, **WAIT),
                create_partition=lambda c: c.create_partition(altered, "created", **WAIT),
                drop_partition=lambda c: c.drop_partition(altered, "dropped", **WAIT),
                create_alias=lambda c: c.create_alias(altered, n("alias"), **WAIT),
                drop_alias=lambda c: c.drop_alias(n("dropped_alias"), **WAIT),
                create_database=lambda c: c.create_database(n("created"), **WAIT),
                drop_database=lambda c: c.drop_database(n("dropped"), **WAIT),
                create_resource_group=lambda c: c.create_resource_group(n("group"), **WAIT),
                create_index=lambda c: c.create_index(altered, index(c), **WAIT),
                drop_index=lambda c: c.drop_index(n("unindexed"), "vector", **WAIT),
                load=lambda c: c.load_collection(n("loaded"), **WAIT),
                release=lambda c: c.release_collection(n("released"), **WAIT),
                truncate=truncate,
                flush=lambda c: c.flush(n("flushed"), **WAIT),
                backup=lambda _: self.operator.create(n("backup"), "--collection", "books"),
                restore=lambda _: self.operator.restore("collection books", "first", "--as", n("restored")),
            ),
            *calls(
                (ETCD, BUCKET),
                False,
                create_user=lambda c: c.create_user(n("created"), "password", **WAIT),
                drop_user=lambda c: c.drop_user(n("dropped"), **WAIT),
                create_role=lambda c: c.create_role(n("created"), **WAIT),
                grant_role=lambda c: c.grant_role(n("member"), n("granted"), **WAIT),
                grant_privilege=lambda c: c.grant_privilege_v2(n("granted"), "Search", "books", **WAIT),
            ),
            *calls((COORDINATOR, ETCD), False, compact=lambda c: self._jobs.append(self._compact(c))),
            *calls((ETCD,), False, bulk_import=lambda c: self._jobs.append(start_import(c, "imported", "rows.json"))),
        ]

    def wait_for_jobs(self) -> None:
        """Waits until the compactions and imports that were accepted are done."""
        while self._jobs:
            wait_until("a job is done", self._jobs.pop(), timeout=60, interval=0.1)

    def _compact(self, client: MilvusClient) -> Callable[[], bool]:
        job = client.compact("books", **WAIT)
        return lambda: self.client.get_compaction_state(job) == "Completed"
