"""An encrypted database that a test locks and unlocks, beside a plain one on the same channel."""

import os
from contextlib import closing

import markers
from pymilvus import MilvusClient, MilvusException
from regions import TIMEOUT
from rest_rows import Refused, call, create, put, succeeds
from server import wait_until

SECRETS = {"dbName": "vault", "collectionName": "secrets"}
#: A megabyte of other records flushes or parks a shard.
SHORT_LOG = {
    "HOLDFAST_CHANNELS": "1",
    "HOLDFAST_STREAM_NODE__REPLAY_BYTES_MAX": str(1 << 20),
    "HOLDFAST_STREAM_NODE__LINGER": "200ms",
    "HOLDFAST_STREAM_NODE__MAINTENANCE_INTERVAL": "100ms",
}


class RootKey:
    """The root key `file/tenant`."""

    def __init__(self, folder, secret=None):
        folder.mkdir()
        self.path, self.secret = folder / "tenant", secret or os.urandom(32)
        self.env = {"HOLDFAST_ENCRYPTION__KEY_DIR": str(folder), "HOLDFAST_ENCRYPTION__CHECK_INTERVAL": "200ms"}
        self.grant()

    def grant(self):
        new = self.path.with_name("new")
        new.touch(0o600)
        new.write_bytes(self.secret)
        new.rename(self.path)

    def revoke(self):
        self.path.unlink()


def tenant(server):
    return closing(MilvusClient(server.uri, db_name="vault", dedicated=True))


def create_both(server) -> None:
    """Creates a plain collection, and an encrypted one with the flushed rows 0 to 19 in two shards."""
    create(server)
    call(server, "databases/create", dbName="vault", properties={"cipher.enabled": "true", "cipher.key": "file/tenant"})
    with tenant(server) as client:
        markers.create(client, "secrets", num_shards=2)
        client.insert("secrets", markers.rows(range(20)))
        client.flush("secrets")


def change(server) -> None:
    """Leaves the rows 5 to 29, with deletes and replacements of flushed rows that only the log has."""
    with tenant(server) as client:
        client.upsert("secrets", markers.rows(range(15, 30)))
        client.delete("secrets", ids=[markers.key(n) for n in range(5)])


def read(server):
    return call(server, "entities/query", **SECRETS, filter='id != ""', consistencyLevel="Strong")


def wait_until_locked(server) -> None:
    def is_locked():
        try:
            read(server)
        except Refused as refusal:
            return "locked" in str(refusal)
        return False

    wait_until("the database is locked", is_locked, TIMEOUT)


def check(server, numbers, name="secrets") -> None:
    """Waits until the database is unlocked. Its first answer must be the right one."""

    def is_answered():
        try:
            with tenant(server) as client:
                markers.check(client, name, numbers)
        except MilvusException as error:
            print(error)
            return False
        return True

    wait_until("the database is unlocked", is_answered, TIMEOUT, interval=0.2)


def park(server, servers) -> None:
    """Writes to the neighbour until both shards are parked."""
    wait_until("the neighbour is written", lambda: succeeds(lambda: put(server, range(40), "x" * 60_000)), TIMEOUT)
    logs = [it.log for it in servers]
    wait_until("both are parked", lambda: sum(it.read_text().count("parked the records") for it in logs) >= 2, TIMEOUT)
    query = {"collectionName": "books", "filter": "id >= 0", "outputFields": ["id"], "consistencyLevel": "Strong"}
    wait_until("the neighbour is read", lambda: succeeds(lambda: call(server, "entities/query", **query)), TIMEOUT)
    assert len(call(server, "entities/query", **query)) == 40
