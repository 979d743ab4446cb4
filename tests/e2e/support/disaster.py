"""A site that remembers what it has acknowledged, and a disaster that compares its verdict with a real recovery."""

import os
import re
import shlex
import shutil
import time
import uuid
from pathlib import Path

from fake_clock import FakeClock
from logins import AUTH, ROOT
from rest_rows import call, succeeds
from server import run_holdfast, wait_until
from verdict import printed_command, verdict, wait_until_safe


class Site:
    """A standalone server with a configuration file. Each write labels its rows, in the field `by`."""

    def __init__(
        self, start_server, root: Path, name="own", *, settings="", keys=(), logins=False, clock=False, env=None
    ):
        self.start_server, self.root, self.name = start_server, root, name
        self.folder = root / "backups"
        self.config = root / f"{name}.toml"
        self.config.write_text(settings)
        self.keys = root / f"{name}-keys"
        if keys:
            self.keys.mkdir()
            for key in keys:
                (self.keys / key).write_bytes(os.urandom(32))
            self.config.write_text(f'{settings}[encryption]\nkey_dir = "{self.keys}"\ncheck_interval = "200ms"\n')
        self.login = ROOT if logins else ""
        self.env = (AUTH if logins else {}) | (env or {})
        #: When each label was acknowledged.
        self.written: dict[str, float] = {}
        #: The collections with namespaces.
        self.divided: set[str] = set()
        self.server = start_server("--config", str(self.config), name=name, env=self.env, ready=False)
        self.clock = FakeClock(self.server) if clock else None
        self.server.start()

    @property
    def uri(self) -> str:
        return self.server.uri

    def attempt(self, *words):
        """Runs a command that may fail."""
        flags = ["--server", self.server.grpc_address]
        if self.login:
            (token := self.root / f"{self.name}.token").write_text(self.login)
            flags += ["--token-file", str(token)]
        words = [str(word) for word in words]
        end = words.index("--") if "--" in words else len(words)
        return run_holdfast(*words[:end], *flags, *words[end:], timeout=120)

    def run(self, *words) -> str:
        done = self.attempt(*words)
        assert done.returncode == 0, done
        return done.stdout

    def follow(self, printed: str) -> None:
        """Runs a printed command as a shell would."""
        program, *words = shlex.split(printed)
        assert program == "holdfast", printed
        self.run(*words)

    def on(self, collection: str, route: str, **request):
        """A REST call about `name` or `database.name`."""
        database, _, name = collection.rpartition(".")
        return call(self, route, dbName=database or "default", collectionName=name, **request)

    def create(self, collection="books", ids=range(5), **options) -> None:
        self.on(collection, "collections/create", dimension=2, **options)
        if ids:
            self.put(ids, collection)

    def create_encrypted(self, database: str, keys: str) -> None:
        call(self, "databases/create", dbName=database, properties={"cipher.enabled": "true", "cipher.key": keys})
        self.create(f"{database}.books")

    def create_with_namespaces(self, collection: str, tenants, **options) -> None:
        """Each tenant gets three rows, with the same keys as the others."""
        self.divided.add(collection if "." in collection else f"default.{collection}")
        fields = [
            {"fieldName": "id", "dataType": "Int64", "isPrimary": True},
            {"fieldName": "vector", "dataType": "FloatVector", "elementTypeParams": {"dim": 2}},
        ]
        schema = {"fields": fields, "enableDynamicField": True, "enableNamespace": True}
        index = {"fieldName": "vector", "metricType": "L2"}
        self.on(collection, "collections/create", schema=schema, indexParams=[index], **options)
        for tenant in tenants:
            self.put(range(3), collection, namespace=tenant)

    def labelled(self, ids) -> list[dict]:
        label = uuid.uuid4().hex
        self.written[label] = time.monotonic()
        return [{"id": key, "vector": [key, 1], "by": label} for key in ids]

    def put(self, ids, collection="books", **options) -> str:
        """Upserts rows, and returns their label."""
        data = self.labelled(ids)
        self.on(collection, "entities/upsert", data=data, **options)
        self.written[data[0]["by"]] = time.monotonic()
        return data[0]["by"]

    def rewritten(self) -> None:
        """Notes that the server has written old rows again."""
        self.written = dict.fromkeys(self.written, time.monotonic())

    def rename(self, collection: str, to: str) -> None:
        database, _, name = to.rpartition(".")
        self.on(collection, "collections/rename", newCollectionName=name, newDbName=database or "default")

    def back_up(self, name: str, *words) -> Path:
        self.run("backup", "create", name, "--to", self.folder, *words)
        return self.folder / name

    def protect(self, name="first", *words) -> Path:
        """Makes and tests a backup, and waits until the site is safe."""
        backup = self.back_up(name, *words)
        self.run("backup", "verify", backup, "--restore")
        assert wait_until_safe(self.run)["recovery"]["lacks"] == []
        return backup

    def schedule(self, name: str, *words) -> None:
        """Adds a schedule that runs only at once and when a backup is due, and waits until the site is safe."""
        rules = ("--cron", "0 0 1 1 *", "--test-restore-every", "7d", "--to", self.folder)
        self.run("backup", "schedule", "add", name, *rules, *words)
        wait_until_safe(self.run)

    def rows(self, collection: str) -> dict:
        request = {"filter": "id >= 0", "outputFields": ["*"], "limit": 1000, "consistencyLevel": "Strong"}
        found = {}

        def read():
            self.on(collection, "collections/load")
            scopes = [{}]
            if {collection, f"default.{collection}"} & self.divided:
                scopes = [{"namespace": it} for it in self.on(collection, "namespaces/list")["namespaces"]]
            for scope in scopes:
                for row in self.on(collection, "entities/query", **request, **scope):
                    found[scope.get("namespace"), row["id"]] = row

        wait_until(f"{collection} is served", lambda: succeeds(read), 60)
        return found

    def collections(self) -> dict[str, dict]:
        names = [
            f"{database}.{name}"
            for database in call(self, "databases/list")
            for name in call(self, "collections/list", dbName=database)
            # A test restore, which may be running, makes and drops copies of `books`.
            if database != "holdfast_trial_restore" or not name.startswith("books")
        ]
        return {name: self.rows(name) for name in names}

    def users(self) -> set[str]:
        return set(call(self, "users/list"))

    def is_unsafe(self, cause: str) -> None:
        """Checks that the verdict is NOT SAFE, and names this cause."""
        found = verdict(self.run)
        assert found["state"] == "unsafe", found
        assert any(cause in concern["problem"] for concern in found["concerns"]), found

    def lose(self, also=()) -> dict:
        """Replaces the server as its safe verdict says, compares, and returns what the verdict has promised.

        The folders `also` are lost with the data directory.
        """
        before, users = self.collections(), self.users()
        asked = time.monotonic()
        found = verdict(self.run)
        assert found["state"] == "safe", found
        self.server.kill9()
        for folder in (self.server.data_dir, *also):
            shutil.rmtree(folder)

        new = self.root / f"{self.name}-new"
        chosen = {"NEW_DIR": new} | ({"FILE": self.config} if " FILE" in found["recovery"]["command"] else {})
        words = printed_command(found, **chosen)
        plan = run_holdfast(*words, "--dry-run", timeout=120)
        assert not new.exists()
        done = run_holdfast(*words, timeout=120)
        assert (plan.returncode, done.returncode) == (0, 0), (found, plan, done)
        self.server = self.start_server("--config", str(self.config), name=new.name, env=self.env)
        after, promise = self.collections(), found["recovery"]

        planned = {name: int(rows) for name, rows in re.findall(r"^  (\S+), (\d+) rows?\b", plan.stdout, re.MULTILINE)}
        assert planned == {name: len(rows) for name, rows in after.items()}, "the dry run differs from the recovery"
        assert {row["by"] for rows in after.values() for row in rows.values()} <= self.written.keys(), "foreign rows"
        assert admits(promise, "user", users - self.users()), ("users are lost", promise)
        changed = named(promise, "changes to the collection")
        gone = before.keys() - after.keys() - changed
        assert admits(promise, "collection", gone), (f"{gone} are lost", promise)
        lost = set()
        for name in before.keys() - gone - named(promise, "the collection"):
            rows = before[name]
            # The rows of a renamed collection come back under its former name.
            places = [after[it] for it in (changed & after.keys() if name in changed else [name])]
            lost |= {row["by"] for key, row in rows.items() if all(place.get(key) != row for place in places)}
            assert rows in places or promise["loss_records"], (f"{name} differs", promise)
        assert len(lost) <= promise["loss_records"], (f"{len(lost)} writes are lost", promise)
        seconds = promise["loss_seconds"]
        assert all(asked - self.written[label] <= seconds + 1 for label in lost), ("older writes are lost", found)
        return promise


def named(promise: dict, start: str) -> set[str]:
    """The names in the phrase of `the copy lacks` that begins with these words."""
    found = re.search(rf"^{start}s? (.*?)( and \d+ more)?$", "\n".join(promise["lacks"]), re.MULTILINE)
    return set(found[1].split(", ")) if found else set()


def admits(promise: dict, kind: str, lost: set[str]) -> bool:
    """Whether the verdict names or counts all these collections or users."""
    more = re.search(rf"^the {kind}s .* and (\d+) more$", "\n".join(promise["lacks"]), re.MULTILINE)
    return len(lost - named(promise, f"the {kind}")) <= (int(more[1]) if more else 0)


def swap(one: Path, other: Path) -> None:
    aside = one.with_name("aside")
    one.rename(aside)
    other.rename(one)
    aside.rename(other)
