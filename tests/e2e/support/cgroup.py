"""Cgroups with a limit, like those that systemd creates for `MemoryMax=` and `CPUQuota=`."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from server import wait_until

#: Short, so that a process which has used up its quota is not taken for dead.
CPU_PERIOD_US = 20_000


def own_group(controller: str) -> tuple[Path, bool]:
    """The folder of this process's group, and whether the controller is one of version 1."""
    lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    own = {name: path.lstrip("/") for _, names, path in lines for name in names.split(",")}
    name = controller if controller in own else ""
    return Path("/sys/fs/cgroup", name, own.get(name, "")), bool(name)


@contextlib.contextmanager
def memory_limited(limit: int) -> Iterator[tuple[str, ...]]:
    """Makes a group below that of this process. Yields the words that make a command run in it.

    Raises `OSError` if the machine or the user can't do that. The processes must end before the block does.
    """
    own, is_v1 = own_group("memory")
    group, setting = own / f"holdfast-test-{os.getpid()}", "memory.limit_in_bytes" if is_v1 else "memory.max"
    group.mkdir()
    try:
        (group / setting).write_text(str(limit))
        yield ("sh", "-c", 'echo $$ > "$0" && exec "$@"', str(group / "cgroup.procs"))
    finally:
        wait_until("the group is empty", lambda: not (group / "cgroup.procs").read_text())
        group.rmdir()


@contextlib.contextmanager
def cpu_limited(pid: int, cores: float) -> Iterator[None]:
    """Keeps a child of this process in a group of its own during the block, with this much CPU time.

    Raises `OSError` if the machine or the user can't do that.
    """
    own, is_v1 = own_group("cpu")
    group, quota = own / f"holdfast-test-{pid}", round(cores * CPU_PERIOD_US)
    with contextlib.ExitStack() as undo:
        group.mkdir()
        undo.callback(group.rmdir)
        if is_v1:
            (group / "cpu.cfs_period_us").write_text(str(CPU_PERIOD_US))
            (group / "cpu.cfs_quota_us").write_text(str(quota))
        else:
            # A group that has processes itself can pass the controller only to threaded ones.
            (group / "cgroup.type").write_text("threaded")
            if not (group / "cpu.max").exists():
                (own / "cgroup.subtree_control").write_text("+cpu")
                undo.callback((own / "cgroup.subtree_control").write_text, "-cpu")
            (group / "cpu.max").write_text(f"{quota} {CPU_PERIOD_US}")
        (group / "cgroup.procs").write_text(str(pid))
        try:
            yield
        finally:
            with contextlib.suppress(ProcessLookupError):
                (own / "cgroup.procs").write_text(str(pid))
