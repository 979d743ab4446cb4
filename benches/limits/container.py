"""A server that may use only a fixed amount of memory."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import sys
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Literal

PROJECT = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(PROJECT / "tests/e2e/support")]

from cgroup import memory_limited  # noqa: E402 - found by the line above
from server import Server  # noqa: E402

MIB = 1 << 20
#: Seconds between two looks at the server's memory.
PERIOD = 0.01


class Container:
    """A Holdfast server with a memory budget, in a container of a fixed size.

    What counts is anonymous memory: the kernel cannot take that back. If there is more of it than the container has,
    the server is killed, as the kernel would do. With `cgroup`, the kernel enforces the limit too, and counts the page
    cache. `wrapper` is a command that starts the server.
    """

    def __init__(
        self, folder: Path, memory: int, budget: int | None, wrapper: Sequence[str], cgroup: bool, **settings: str
    ):
        self.memory = memory
        self._cgroup = cgroup
        self._resources = contextlib.ExitStack()
        self.budget = budget or memory // 2
        env = {f"HOLDFAST_{name.upper()}": value for name, value in settings.items()}
        self.server = Server(
            folder / "data", folder / "log", "--memory-budget", str(self.budget), env=env, wrapper=wrapper
        )
        self.peak = 0
        self.was_killed = False
        self._ended = threading.Event()
        self._watcher: threading.Thread | None = None

    @property
    def uri(self) -> str:
        """The address for clients."""
        return self.server.uri

    def __enter__(self) -> Container:
        with contextlib.ExitStack() as stack:
            if self._cgroup:
                self.server.wrapper[:0] = stack.enter_context(memory_limited(self.memory))
            stack.callback(self.crash)
            self.start()
            self._resources = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._resources.close()

    def start(self, timeout: float = 600) -> None:
        """Starts the server, or starts it again."""
        self._ended.clear()
        self._watcher = threading.Thread(target=self._watch, daemon=True)
        self._watcher.start()
        self.server.start(timeout=timeout)

    def crash(self) -> None:
        """Kills the server."""
        self._ended.set()
        if self._watcher:
            self._watcher.join()
        if self.server.running():
            self.server.kill9()

    def _watch(self) -> None:
        while not self._ended.wait(PERIOD):
            process = self.server.process
            used = anonymous(process.pid) if process else 0
            self.peak = max(self.peak, used)
            if process and process.poll() == -signal.SIGKILL:
                self.was_killed = True
                return
            if used > self.memory:
                self.was_killed = True
                os.kill(process.pid, signal.SIGKILL)
                return

    def used(self) -> int:
        """Anonymous memory of the server, in bytes."""
        return anonymous(self.server.process.pid)

    def accounted(self) -> int:
        """What the server says that data and requests take, in bytes."""
        values = re.findall(r"^holdfast_runtime_memory_bytes\{.*\} (\S+)$", self.metrics(), re.MULTILINE)
        return int(sum(map(float, values)))

    def metrics(self) -> str:
        """The server's metrics, in Prometheus's format."""
        return self.server.get("/metrics", timeout=60)[1]

    def disk_bytes(self, direction: Literal["read", "write"]) -> int:
        """How many bytes the server has made the kernel read from disks, or write to them."""
        counters = dict(
            line.split(": ") for line in Path(f"/proc/{self.server.process.pid}/io").read_text().splitlines()
        )
        return int(counters[f"{direction}_bytes"])

    def cpu_seconds(self) -> float:
        """CPU time that the server has used."""
        return self.server.cpu_seconds()


def anonymous(pid: int) -> int:
    """Anonymous memory of a process, in bytes. 0 if it has ended."""
    try:
        found = re.search(r"RssAnon:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    except (FileNotFoundError, ProcessLookupError):
        return 0
    return int(found.group(1)) * 1024 if found else 0


def settled(container: Container, seconds: float) -> int:
    """The least memory that the server has within this time, in bytes."""
    least, end = container.used(), time.monotonic() + seconds
    while time.monotonic() < end:
        time.sleep(0.1)
        least = min(least, container.used())
    return least
