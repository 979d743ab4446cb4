"""Makes a server erase rows soon, and reads what `holdfast ctl check` says about erasure."""

import json
from typing import Any

from rest_rows import call, create, put
from server import Server, run_holdfast

DAY = 86_400
#: The settings of a server without an archive that erases dead rows within seconds.
AT_ONCE = {
    "HOLDFAST_RECOVERY__WINDOW": "1s",
    "HOLDFAST_COORDINATOR__ERASE_AFTER": "1s",
    "HOLDFAST_COORDINATOR__DEAD_ROWS_RETENTION": "1s",
    "HOLDFAST_COORDINATOR__SCHEDULING_INTERVAL": "200ms",
    "HOLDFAST_COORDINATOR__GC_GRACE": "3s",
    "HOLDFAST_COORDINATOR__GC_INTERVAL": "200ms",
    # No other rule rewrites a segment.
    "HOLDFAST_COORDINATOR__DEAD_FRACTION_MAX": "1.0",
    "HOLDFAST_STREAM_NODE__LINGER": "200ms",
    "HOLDFAST_STREAM_NODE__ARCHIVE": "false",
    "HOLDFAST_STREAM_NODE__ARCHIVE_CLEANUP_INTERVAL": "200ms",
    "HOLDFAST_WAL__FILE_AGE_MAX": "1s",
    "HOLDFAST_WAL__SEGMENT_BYTES": "65536",
}


def cost(server: Server, name: str) -> dict[str, Any]:
    """The deadlines of a collection with flushed rows, and what they cost."""
    done = run_holdfast("ctl", "check", "--json", "--server", server.grpc_address)
    [found] = [it for it in json.loads(done.stdout)["erasure"]["collections"] if it["collection"] == f"default.{name}"]
    return dict(found)


def days_of_new_collection(server: Server, name: str) -> float:
    """Creates a collection, and returns how long a few deleted rows may stay in its large segments."""
    create(server, name)
    # The check names only the most expensive collections.
    put(server, range(1_000), "someone" * 100, name)
    call(server, "collections/flush", collectionName=name)
    return float(cost(server, name)["few_after_seconds"] / DAY)
