"""What a case is: its name, its servers, its findings."""

from __future__ import annotations

import dataclasses
import shutil
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from container import MIB, Container


@dataclasses.dataclass(frozen=True)
class Finding:
    """A measured value. `kept` says whether it is within the limit that we promise, if there is one."""

    what: str
    value: str
    limit: str = ""
    kept: bool = True
    #: Whether it is all memory of a server. Other values depend on how busy the machine is, and on what the allocator
    #: keeps.
    is_memory: bool = False
    #: Whether the limit is an aim and not yet a promise, so that missing it fails no run.
    is_target: bool = False


def at_most(what: str, value: float, limit: float, unit: str) -> Finding:
    """A value with an upper limit."""
    return Finding(what, f"{value:,.1f} {unit}", f"{limit:,.1f} {unit}", value <= limit)


def target(what: str, value: float, most: float, unit: str) -> Finding:
    """A value with the most that we aim at."""
    return Finding(what, f"{value:,.2f} {unit}", f"{most:g} {unit}", value <= most, is_target=True)


@dataclasses.dataclass
class Setup:
    """Where a case runs, and how large it is."""

    folder: Path
    #: For data that outlives the case.
    kept: Path
    short: bool
    wrapper: tuple[str, ...] = ()
    #: How many collections the cases with many of them have, if not their own number.
    collections: int | None = None
    #: Whether servers run in cgroups.
    cgroup: bool = False
    #: For `growth.py` and `bucket.py`: their sizes if not their own, real embeddings, and how they index and search.
    rows: int | None = None
    seconds: int | None = None
    container_mib: int | None = None
    data: Path | None = None
    index: str = "AUTOINDEX"
    search_params: dict[str, object] = dataclasses.field(default_factory=dict)
    _number: int = 0

    def size(self, short: int, full: int) -> int:
        """The size of something in this run."""
        return short if self.short else full

    def container(self, memory_mib: int, budget_mib: int | None = None, **settings: str) -> Container:
        """A server with its own data. Its budget is half of the container unless stated."""
        self._number += 1
        folder = self.folder / str(self._number)
        folder.mkdir(parents=True)
        budget = budget_mib * MIB if budget_mib else None
        return Container(folder, memory_mib * MIB, budget, self.wrapper, self.cgroup, **settings)

    def container_in(self, folder: Path, memory_mib: int, cgroup: bool = False, **settings: str) -> Container:
        """A server with the data in this folder, which may have some already."""
        folder.mkdir(parents=True, exist_ok=True)
        return Container(folder, memory_mib * MIB, None, self.wrapper, cgroup, **settings)

    def clear(self) -> None:
        """Deletes the data of all servers."""
        shutil.rmtree(self.folder, ignore_errors=True)


def memory(container: Container) -> Finding:
    """The most memory that the server had, against what its container has."""
    ended = ": KILLED" if container.was_killed else ""
    value = f"{container.peak / MIB:,.0f} MiB{ended}"
    limit = f"{container.memory / MIB:,.0f} MiB (budget {container.budget / MIB:,.0f})"
    return Finding("peak of anonymous memory", value, limit, not container.was_killed, is_memory=True)


def wait(what: str, condition: Callable[[], bool], timeout: float, period: float = 0.1) -> float | None:
    """Waits for a condition. Returns the seconds it took, or None if it took longer than `timeout`."""
    began = time.monotonic()
    while not condition():
        if time.monotonic() - began > timeout:
            print(f"    {what}: not within {timeout:.0f} s", flush=True)
            return None
        time.sleep(period)
    return time.monotonic() - began


Case = Callable[[Setup], Iterator[Finding]]
#: Every case by its name, in the order in which they run.
CASES: dict[str, Case] = {}


def case(function: Case) -> Case:
    """Registers a case under the name of its function."""
    CASES[function.__name__] = function
    return function
