"""The collection `books` in a database of its own, behind the alias `live`, and a model of what that name serves."""

from __future__ import annotations

import itertools
import json
import subprocess
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest
from embedding_server import embedding, vector
from pymilvus import DataType, MilvusClient, MilvusException
from regions import once_loaded
from server import Server, run_holdfast, wait_until

ROOT = "root:Root-password-1"
#: A user who may read `books` in each database, and nothing else.
READER = "reader:Reader-password-1"
#: The partitions or namespaces. Partitions share their keys, so those of the second begin at 11.
PARTS = ("acme", "globex")
#: A replacement has only the default partition, so that stands for `acme`.
PARTITIONS = {"acme": "_default", "globex": "globex"}
SHAPES = ("partitions", "namespaces")
#: The row of a person who will ask for its erasure.
PERSON = ("acme", 4)
_numbers = itertools.count(1)


@dataclass(frozen=True)
class State:
    """What the name `books` serves. `None` in its place stands for no collection."""

    #: The text of each row, by part and key. If the row has a value in the added field `label`, that follows.
    rows: dict[tuple[str, int], str]
    #: The model that has made all vectors.
    model: str = "vowels"
    has_alias: bool = field(default=True, compare=False)

    def of(self, part: str) -> dict[int, str]:
        return {key: text for (own, key), text in self.rows.items() if own == part}

    def having(self, part: str, texts: dict[int, str]) -> State:
        """The state in which a part has exactly these rows."""
        others = {row: text for row, text in self.rows.items() if row[0] != part}
        return replace(self, rows=others | {(part, key): text for key, text in texts.items()})

    def adding(self, part: str, texts: dict[int, str]) -> State:
        return self.having(part, self.of(part) | texts)

    def without(self, part: str, *keys: int) -> State:
        return self.having(part, {key: text for key, text in self.of(part).items() if key not in keys})


def settings(models) -> dict[str, str]:
    """What a server needs for shops: logins, and the mock model server."""
    return {
        "HOLDFAST_AUTH__ENABLED": "true",
        "HOLDFAST_AUTH__ROOT_PASSWORD": ROOT.partition(":")[2],
        "HOLDFAST_MODELS__OPENAI_URL": f"{models.url}/v1",
    }


def add_reader(server: Server) -> None:
    root = MilvusClient(server.uri, token=ROOT, dedicated=True)
    root.create_user(*READER.split(":"))
    root.create_role("readers")
    root.grant_role("reader", "readers")
    root.close()


class Shop:
    """A new database with `books`, its alias, its snapshot `monday` and a grant. `state` is the model."""

    def __init__(self, server: Server, folder: Path, shape: str):
        self.database = f"shop{next(_numbers)}x"
        self.books, self.live = f"{self.database}.books", f"{self.database}.live"
        self.has_namespaces = shape == "namespaces"
        self.secret = f"SECRET-OF-{self.database}"
        self.folder = folder / self.database
        self.folder.mkdir()
        self.token = self.folder / "token"
        self.token.write_text(ROOT)
        self.server = server
        self.run("databases", "create", self.database)
        self.connect(server)
        self._create()
        self.state: State | None = State({})
        self.put("acme", {1: "acme one 1", 2: "acme two 22", 4: self.secret})
        self.client.flush("books")
        self.put("acme", {3: "acme three 333"})
        first = 1 if self.has_namespaces else 11
        self.put("globex", {first: "globex one 1", first + 1: "globex two 22"})
        self.snapshots: dict[str, State] = {}
        self.take_snapshot("monday")

    def _create(self) -> None:
        client = self.client
        schema = client.create_schema(enable_namespace=self.has_namespaces)
        schema.add_field("id", DataType.INT64, is_primary=True)
        # An import chooses this length, and `restore rows` is refused if a limit has become lower.
        schema.add_field("text", DataType.VARCHAR, max_length=65_535)
        schema.add_field("vector", DataType.FLOAT_VECTOR, dim=5)
        schema.add_function(embedding())
        indexes = client.prepare_index_params("vector", metric_type="L2")
        client.create_collection("books", schema=schema, index_params=indexes, num_shards=2, consistency_level="Strong")
        if not self.has_namespaces:
            client.create_partition("books", "globex")
        client.create_alias("books", "live")
        client.grant_privilege_v2("readers", "Query", "books", db_name=self.database)

    def connect(self, server: Server) -> None:
        """Sends all further calls and commands to this server, or to its new process."""
        self.server = server
        self.client, self.reader = (
            MilvusClient(server.uri, token=login, db_name=self.database, dedicated=True) for login in (ROOT, READER)
        )

    def close(self) -> None:
        """Drops all collections, so that a server which many tests share stays small."""
        for alias in self.client.list_aliases()["aliases"]:
            self.client.drop_alias(alias)
        for name in self.client.list_collections():
            self.client.drop_collection(name)
        self.client.close()
        self.reader.close()

    def flags(self, address: str | None = None) -> list[str]:
        return ["--server", address or self.server.grpc_address, "--token-file", str(self.token)]

    def attempt(self, *words) -> subprocess.CompletedProcess:
        return run_holdfast(*map(str, words), *self.flags(), timeout=120)

    def run(self, *words) -> str:
        done = self.attempt(*words)
        assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout

    def place(self, part: str) -> str:
        """The name of a part at the server."""
        return part if self.has_namespaces else PARTITIONS[part]

    def within(self, part: str) -> list[str]:
        """The flag that makes an import write to a part."""
        return ["--namespace" if self.has_namespaces else "--partition", self.place(part)]

    def tenant(self, part: str) -> list[str]:
        """The flag that a filter needs, if parts have keys of their own."""
        return ["--namespace", part] if self.has_namespaces else []

    def file(self, texts: dict[int, str], **columns: str) -> Path:
        path = self.folder / f"rows{next(_numbers)}.jsonl"
        path.write_text("".join(json.dumps({"id": key, "text": text} | columns) + "\n" for key, text in texts.items()))
        return path

    def put(self, part: str, texts: dict[int, str]) -> None:
        self.client.upsert(
            "books", [{"id": key, "text": text} for key, text in texts.items()], partition_name=self.place(part)
        )
        self.state = self.state.adding(part, texts)

    def remove(self, part: str, *keys: int) -> None:
        self.client.delete("books", ids=list(keys), partition_name=self.place(part))
        self.state = self.state.without(part, *keys)

    def take_snapshot(self, name: str) -> None:
        self.client.create_snapshot(collection_name="books", snapshot_name=name)
        self.snapshots[name] = self.state

    def read(self, name: str = "books", client: MilvusClient | None = None) -> State | None:
        """What a name serves, which may be `NAME@TIME`. All vectors must be those of one model."""
        client = client or self.client
        if not self.client.has_collection(name):
            return None

        def query(**where) -> list[dict]:
            return once_loaded(lambda: client.query(name, "id >= 0", ["*"], **where))

        if self.has_namespaces:
            found = [(part, row) for part in PARTS for row in query(namespace=part)]
        elif "@" in name:
            found = [(PARTS[row["id"] > 10], row) for row in query()]
        else:
            parts = [part for part in PARTS if self.client.has_partition(name, PARTITIONS[part])]
            found = [(part, row) for part in parts for row in query(partition_names=[PARTITIONS[part]])]
        for model in ("vowels", "digits"):
            if all(list(row["vector"]) == vector(row["text"], model) for _, row in found):
                return State({(part, row["id"]): row["text"] + (row.get("label") or "") for part, row in found}, model)
        raise MilvusException(message=f"no model has made all vectors of {found}")

    def check(self) -> None:
        """Compares the rows with the model, and checks all else that stays with the name."""
        assert self.read() == self.state
        if self.state is None:
            return
        described = self.client.describe_collection("books")
        assert (described["num_shards"], described["consistency_level_name"]) == (2, "Strong")
        assert described["aliases"] == ["live"] * self.state.has_alias
        assert sorted(self.client.list_snapshots("books")) == sorted(self.snapshots)
        assert self.read("live" if self.state.has_alias else "books", self.reader) == self.state
        for other in set(self.client.list_collections()) - {"books"}:
            with pytest.raises(Exception, match="permission deny"):
                self.reader.query(other, "id >= 0")

    def check_snapshot(self, name: str) -> None:
        job = self.client.restore_snapshot(name, "books", f"of_{name}")
        wait_until("it is restored", lambda: "Completed" in self.client.get_restore_snapshot_state(job).state, 60)
        self.client.load_collection(f"of_{name}")
        assert self.read(f"of_{name}") == self.snapshots[name]
