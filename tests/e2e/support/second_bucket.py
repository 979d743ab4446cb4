"""Waits until a second bucket has caught up, and bootstraps a server from it."""

import json
import re
from contextlib import closing
from pathlib import Path

from pymilvus import MilvusClient
from server import Server, run_holdfast, wait_until

LOCATION = "HOLDFAST_SECOND_BUCKET__LOCATION"


def report(server: Server) -> dict:
    """What a process says about its work."""
    return json.loads(server.get("/status")[1])


def last_record(store: Path, channel: int) -> int:
    """The last position in the newest timeline of a channel's archive. A lost timeline may reach further."""
    folder = store / f"archive/{channel}"
    pattern = re.compile(r"(\d+)\.(?:\d+/\d+-|fork\.\d+\.)(\d+)")
    names = (pattern.fullmatch(str(path.relative_to(folder))) for path in folder.rglob("*"))
    _, last = max(((int(name[1]), int(name[2])) for name in names if name), default=(0, 0))
    return last


def wait_for_second(servers: list[Server], second: Path) -> None:
    """Waits until the second bucket has all that was acknowledged. Its last definition is that of a new database."""
    with closing(MilvusClient(servers[0].uri)) as client:
        name = f"sentinel_{len(client.list_databases())}"
        client.create_database(name)
    applied = [(c["channel"], c["applied"]) for server in servers for c in report(server)["channels"]]

    def has_arrived() -> bool:
        definitions = (p for p in second.glob("catalog/*/[0-9]*") if "#" not in p.name)
        if not any(name.encode() in path.read_bytes() for path in definitions):
            return False
        statuses = [status for server in servers if (status := report(server).get("second_bucket"))]
        has_records = all(last_record(second, channel) >= last for channel, last in applied)
        return has_records and statuses == [{"lag_ms": 0, "files_lag_ms": 0, "problems": []}]

    wait_until("the second bucket has caught up", has_arrived, timeout=120, interval=0.1)


def bootstrap(store: Path, new: Path):
    """Makes a data directory from an object store."""
    return run_holdfast("bootstrap", "--from", str(store), "--data-dir", str(new), timeout=120)
