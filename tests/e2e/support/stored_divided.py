"""The fourth part of the data in `tests/released/`: a collection whose shard is divided by vector.

The rows are the points of a grid. A server divides so few rows only with the settings in `ENV`.
"""

from contextlib import closing
from pathlib import Path

import numpy as np
from pymilvus import MilvusClient
from server import wait_until

NAME = "divided"
SIDE, DIM, FLUSHES = 14, 3, 14
ROWS = SIDE**DIM
VECTORS = np.array(np.unravel_index(np.arange(ROWS), (SIDE,) * DIM), np.float32).T
#: The keys that are left after a delete that follows the division.
ALIVE = [key for key in range(ROWS) if key % 101]
ENV = {
    "HOLDFAST_COORDINATOR__SEGMENT_BYTES": "16KiB",
    "HOLDFAST_COORDINATOR__LARGE_SEGMENT_BYTES": "0",
    "HOLDFAST_COORDINATOR__UNDIVIDED_SEGMENTS_MAX": "2",
    "HOLDFAST_COORDINATOR__SCHEDULING_INTERVAL": "100ms",
}
MERGES = "collection.autocompaction.enabled"


def store(uri: str, objects: Path) -> None:
    """Stores the collection in a server whose object store is the folder `objects`.

    Merges are turned off after the division, so that the segments stay as they are under other settings.
    """
    with closing(MilvusClient(uri)) as client:

        def is_divided() -> bool:
            placed = {int(file.parent.name.split(".")[0]) for file in objects.glob("**/data/*/*/*/centroids")}
            return all(segment.segment_id in placed for segment in client.list_persistent_segments(NAME))

        client.create_collection(NAME, DIM, metric_type="L2", consistency_level="Strong", properties={MERGES: "false"})
        for first in range(FLUSHES):
            client.insert(NAME, [{"id": key, "vector": VECTORS[key]} for key in range(first, ROWS, FLUSHES)])
            client.flush(NAME)
        client.alter_collection_properties(NAME, {MERGES: "true"})
        wait_until("the shard is divided", is_divided, 120)
        client.alter_collection_properties(NAME, {MERGES: "false"})
        client.delete(NAME, filter="id % 101 == 0")
