"""Waits for the indexes of a collection."""

from __future__ import annotations

from server import wait_until


def has_final_index(client, name, index):
    """Whether all flushed rows have the index, and `AUTOINDEX` has no graph left to build after its IVF lists."""
    described = client.describe_index(name, index)
    return not described["pending_index_rows"] and "wait for a graph" not in described.get("served_by", "")


def wait_for_indexes(client, name):
    """Waits until all flushed rows are indexed and all segments are searched with an index. At least one index must have
    files.
    """

    def pending():
        return [i for i in client.list_indexes(name) if client.describe_index(name, i)["pending_index_rows"]]

    wait_until(f"all indexes of {name} are built", lambda: not pending())
    client.refresh_load(name)

    def served():
        segments = client._get_connection().get_query_segment_info(name)
        return segments and all(segment.index_name for segment in segments)

    wait_until(f"all segments of {name} are served with an index", served)
