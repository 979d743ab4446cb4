"""Holds a job of a server at a known point, for as long as the test needs: where it opens a file."""

import fcntl
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from server import wait_until


@contextmanager
def leased(file: Path) -> Iterator[None]:
    """Whoever opens the file waits until the block ends, or until Linux breaks the lease after 45 s."""
    with file.open("rb") as opened:
        # The holder is told of each open by a signal. The default one would end it, and this one is ignored.
        fcntl.fcntl(opened, fcntl.F_SETSIG, signal.SIGURG)

        def take():
            with suppress(BlockingIOError):
                return fcntl.fcntl(opened, fcntl.F_SETLEASE, fcntl.F_WRLCK) == 0

        wait_until(f"no other process has {file} open", take)
        yield
