"""Takes a verdict at its word: destroys the site, runs the printed command, and compares what comes back."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from files import files_in
from regions import TIMEOUT, Site, run_regions
from rest_rows import call, create, noise, succeeds
from second_bucket import LOCATION, wait_for_second
from server import Server, run_holdfast, wait_until
from slow_copy import restart
from verdict import printed_command, verdict, wait_until_safe

#: Only commands scrub and repair, so a mishap lasts until the verdict is asked.
ON_COMMAND = {"HOLDFAST_SCRUB__REPAIR": "false", "HOLDFAST_SCRUB__QUICK_INTERVAL": "0s"}

ENCRYPTED = {"cipher.enabled": "true", "cipher.key": "file/old"}


def operate(server: Server, *words: str) -> str:
    """The output of a command. Its error is raised if it fails."""
    done = run_holdfast(*words, "--server", server.grpc_address, timeout=2 * TIMEOUT)
    if done.returncode != 0:
        raise RuntimeError(done.stderr + done.stdout)
    return done.stdout


def settings(folder: Path) -> dict[str, str]:
    """Creates a folder of root keys and one for imports, all of which write files instead of log records."""
    (folder / "imports").mkdir(exist_ok=True)
    (folder / "keys").mkdir(exist_ok=True)
    return ON_COMMAND | {
        "HOLDFAST_IMPORT__LOCATION": str(folder / "imports"),
        "HOLDFAST_IMPORT__DIRECT_BYTES_MIN": "1",
        "HOLDFAST_ENCRYPTION__KEY_DIR": str(folder / "keys"),
    }


def add_key(folder: Path, name: str) -> Path:
    (folder / name).touch(0o600)
    (folder / name).write_bytes(os.urandom(32))
    return folder / name


def write(server: Server, ids, by: str, name: str = "books", **where: str) -> None:
    """One log record for each row, so that lost rows can be compared with lost records."""
    for key in ids:
        call(server, "entities/upsert", collectionName=name, data=[{"id": key, "vector": [key, 1], "by": by}], **where)


def flush(server: Server, name: str = "books", **where: str) -> None:
    call(server, "collections/flush", collectionName=name, **where)


def add_user(server: Server, name: str) -> None:
    call(server, "users/create", userName=name, password="A-long-password-1")


def import_rows(server: Server, ids, by: str, name: str = "books") -> None:
    file = Path(server.env["HOLDFAST_IMPORT__LOCATION"], f"{name}-{by}.json")
    file.write_text(json.dumps([{"id": key, "vector": [key, 1], "by": by} for key in ids]))
    job = call(server, "jobs/import/create", collectionName=name, files=[[file.name]])["jobId"]
    wait_until("it is imported", lambda: call(server, "jobs/import/describe", jobId=job)["state"] == "Completed", 90)


def create_tenants(server: Server) -> None:
    """The collection `tenants`, which has namespaces."""
    fields = [
        {"fieldName": "id", "dataType": "Int64", "isPrimary": True},
        {"fieldName": "vector", "dataType": "FloatVector", "elementTypeParams": {"dim": 2}},
        {"fieldName": "by", "dataType": "VarChar", "elementTypeParams": {"max_length": 20}},
    ]
    index = [{"fieldName": "vector", "indexName": "vector", "metricType": "L2"}]
    schema = {"fields": fields, "enableNamespace": True}
    call(server, "collections/create", collectionName="tenants", schema=schema, indexParams=index)


def _rows(server: Server, database: str, name: str) -> dict[tuple, str]:
    where, found = {"dbName": database, "collectionName": name}, {}
    query = {"filter": "id >= 0", "outputFields": ["id", "by", "vector"], "limit": 1000, "consistencyLevel": "Strong"}

    def read():
        tenants = call(server, "namespaces/list", **where)["namespaces"] if name == "tenants" else [""]
        for tenant in tenants:
            for row in call(server, "entities/query", **where, **query, **({"namespace": tenant} if tenant else {})):
                found[database, name, tenant, row["id"]] = f"{row['by']} {row['vector']}"

    if not succeeds(read):
        call(server, "collections/load", **where)
        wait_until(f"{database}.{name} is served", lambda: succeeds(read), TIMEOUT)
    return found


def contents(server: Server) -> tuple[set[str], dict[tuple, str]]:
    """The databases, collections, aliases and users of a server, and its rows."""
    names, rows = {f"user {user}" for user in call(server, "users/list")}, {}
    for database in call(server, "databases/list"):
        names.add(f"database {database}")
        for name in call(server, "collections/list", dbName=database):
            names.add(f"collection {database}.{name}")
            aliases = call(server, "aliases/list", dbName=database, collectionName=name)
            names |= {f"alias {alias} of {database}.{name}" for alias in aliases}
            rows |= _rows(server, database, name)
    return names, rows


def objects(folder: Path) -> list[Path]:
    """The finished objects below a folder, in the order of the numbers in their names."""
    found = [path for path in files_in(folder) if "#" not in path.name]
    return sorted(found, key=lambda path: re.sub(r"\d+", lambda number: number[0].zfill(20), str(path)))


def manifests(store: Path, server: Server, name: str = "books") -> list[Path]:
    return objects(store / "man" / str(call(server, "collections/describe", collectionName=name)["collectionID"]))


def definitions(store: Path) -> list[Path]:
    return [path for path in objects(store / "catalog") if path.name[0].isdigit()]


def records(store: Path) -> list[Path]:
    return [path for path in objects(store / "archive" / "0") if "-" in path.name]


def replace(path: Path, content: bytes) -> None:
    """Gives an object other bytes, without changing a file that is linked to it."""
    path.unlink()
    path.write_bytes(content)


def swap(one: Path, other: Path) -> None:
    first, second = one.read_bytes(), other.read_bytes()
    assert first != second
    replace(one, second)
    replace(other, first)


def go_back(folder: Path, snapshot: Path) -> None:
    """Puts an earlier copy in the place of a folder."""
    folder.rename(snapshot.with_name(f"{snapshot.name}-replaced"))
    snapshot.rename(folder)


def safe_verdict(server: Server, cause: str = "") -> dict | None:
    """The first safe verdict, for which the advice is followed. With a `cause`, None once a concern matches that."""
    run = partial(operate, server)

    def is_decided() -> dict | None:
        found = verdict(run)
        print("a verdict:", json.dumps(found))
        is_named = any(re.search(cause, concern["problem"]) for concern in found["concerns"])
        return found if found["state"] == "safe" or is_named else None

    found = wait_until(f"the verdict is safe, or names {cause!r}", is_decided, TIMEOUT, 1)
    if found["state"] == "safe":
        return found
    if cause:
        return None
    for remedy in dict.fromkeys(concern["remedy"] for concern in found["concerns"]):
        if re.match(r"holdfast store (scrub --repair|renew-second-bucket)", remedy):
            place = [] if "--server" in remedy else ["--server", server.grpc_address]
            done = run_holdfast(*shlex.split(remedy)[1:], *place, timeout=2 * TIMEOUT)
            print(remedy, done.returncode, done.stdout, done.stderr)
    return wait_until_safe(run)


def recover(found: dict, had: tuple, words: list[str], start: Callable[[], Server], altered: bool) -> None:
    """Runs a recovery, dry and really. With `altered` bytes, which no verdict sees, it may also fail loudly."""
    dry = run_holdfast(*words, "--dry-run", timeout=2 * TIMEOUT)
    done = run_holdfast(*words, timeout=2 * TIMEOUT)
    print("the verdict:", json.dumps(found))
    print("the dry run:", dry.returncode, dry.stdout, dry.stderr)
    print("the recovery:", done.returncode, done.stdout, done.stderr)
    if altered and done.returncode == 1:
        return
    assert done.returncode == 0, "the verdict was safe, but the recovery has failed"
    (names, rows), (names_now, rows_now) = had, contents(start())
    admitted = set(re.split(r"[ ,]+", " ".join(found["recovery"]["lacks"])))
    assert {name for name in names ^ names_now if name.split()[1] not in admitted} == set()
    differing = {key for key in rows.keys() | rows_now.keys() if rows.get(key) != rows_now.get(key)}
    differing = {key: (rows.get(key), rows_now.get(key)) for key in differing if ".".join(key[:2]) not in admitted}
    assert len(differing) <= found["recovery"]["loss_records"], differing
    assert dry.returncode == 0, "the dry run has failed, but the recovery has not"
    # The plan of one group has only a part of the names, and a site that has taken over by itself makes none.
    if "--group" not in words and "is the primary already" not in dry.stdout:
        for kind, name, *_ in map(str.split, names_now):
            assert kind not in ("collection", "user") or name in dry.stdout


class Mirrored:
    """A standalone server with a second bucket in a folder."""

    def __init__(self, folder: Path, start_server, **env: str):
        self.folder, self.second, self.start_server = folder, folder / "second", start_server
        self.env = settings(folder) | {LOCATION: str(self.second)} | env
        self.server = start_server(env=self.env)

    def settle(self) -> None:
        """Waits until the second bucket has everything, and the verdict says so."""
        wait_for_second([self.server], self.second)
        wait_until_whole(self.server)

    def snapshot(self, folder: Path) -> Path:
        """Copies a folder while the server is stopped."""
        self.server.stop()
        copy = shutil.copytree(folder, self.folder / f"{folder.name}-snapshot")
        self.server.start()
        return copy

    def lose(self, had: tuple | None = None, altered: bool = False, cause: str = "") -> None:
        """Asks the verdict, destroys the server, and holds the recovery to that verdict."""
        had = had or contents(self.server)
        if not (found := safe_verdict(self.server, cause)):
            return
        self.server.kill9()
        shutil.rmtree(self.server.data_dir)
        new, config, keys = self.folder / "new", self.folder / "holdfast.toml", self.folder / "keys"
        config.write_text(f'[encryption]\nkey_dir = "{keys}"\n')
        chosen = {"NEW_DIR": new} | ({"FILE": config} if "FILE" in found["recovery"]["command"].split() else {})
        start = partial(self.start_server, name="new", env=settings(self.folder))
        recover(found, had, printed_command(found, **chosen), start, altered)


def wait_until_whole(server: Server) -> None:
    """Waits for a safe verdict by which nothing would be lost."""

    def is_whole() -> bool:
        found = verdict(partial(operate, server))
        return found["state"] == "safe" and (found["recovery"]["loss_records"], found["recovery"]["lacks"]) == (0, [])

    wait_until("it is safe, and the copy lacks nothing", is_whole, TIMEOUT, 0.5)


def lose_primary(
    primary: Site,
    *others: Site,
    had: tuple | None = None,
    cause: str = "",
    before_failover: Callable = lambda: None,
) -> None:
    """Asks the verdict, destroys the primary, and holds the failover to that verdict, also after a restart."""
    had = had or contents(primary)
    if not (found := safe_verdict(primary, cause)):
        return
    primary.kill9()
    shutil.rmtree(primary.data_dir)
    before_failover()
    words = printed_command(found)
    (standby,) = (site for site in others if site.address in words)

    def restarted() -> Server:
        served = contents(standby)
        standby.kill9()
        standby.start(TIMEOUT).wait_for("primary")
        assert contents(standby) == served
        return standby

    recover(found, had, words, restarted, altered=False)


@contextmanager
def run_sites(folder: Path, servers: list[Server], third: bool = False, **env: str) -> Iterator[list[Site]]:
    """The primary `east` and its standby sites, with three rows in `books`. Each has its own folder of root keys."""

    def prepare(site: Site) -> None:
        keys = folder / f"{site.name}-keys"
        keys.mkdir()
        site.env["HOLDFAST_ENCRYPTION__KEY_DIR"] = str(keys)

    env = settings(folder) | {"HOLDFAST_REGION__PEER_TIMEOUT": "20s"} | env
    with run_regions(folder, servers, env=env, prepare=prepare, third=third) as regions:
        for standby in regions.sites[1:]:
            standby.start(TIMEOUT).wait_for("standby")
        create(regions.east)
        write(regions.east, range(3), "first")
        wait_until_whole(regions.east)
        yield regions.sites


def slow_down(east: Site, west: Site) -> None:
    """Gives the standby site minutes of records to read."""
    create(east, "ballast")
    wait_until_whole(east)
    restart(west, bandwidth=2000).wait_for("standby")
    wait_until_whole(east)
    for key in range(6):
        write(east, [key], noise(50_000), "ballast")
