"""Control groups with a memory limit, like those that systemd creates for `MemoryMax=`."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from server import wait_until


@contextlib.contextmanager
def memory_limited(limit: int) -> Iterator[tuple[str, ...]]:
    """Makes a group below that of this process. Yields the words that make a command run in it.

    Raises `OSError` if the machine or the user can't do that. The processes must end before the block does.
    """
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    path, top, setting = (
        (own["memory"], Path("/sys/fs/cgroup/memory"), "memory.limit_in_bytes")
        if "memory" in own
        else (own.get("", "/"), Path("/sys/fs/cgroup"), "memory.max")
    )
    group = top / path.lstrip("/") / f"holdfast-test-{os.getpid()}"
    group.mkdir()
    try:
        (group / setting).write_text(str(limit))
        yield ("sh", "-c", 'echo $$ > "$0" && exec "$@"', str(group / "cgroup.procs"))
    finally:
        wait_until("the group is empty", lambda: not (group / "cgroup.procs").read_text())
        group.rmdir()
