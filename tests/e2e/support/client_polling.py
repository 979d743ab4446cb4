"""A plugin of pytest that makes pymilvus ask sooner whether an index, a load, a flush or a merge is done.

It sleeps half a second before it first asks about an index, so each collection would take that long. The calls stay the
same, and so do the pauses before retries. Clients in other processes are not affected.
"""

import functools
import threading
import time

import pytest
from pymilvus.client import grpc_handler

WAITS = (
    "wait_for_creating_index",
    "wait_for_loading_collection",
    "wait_for_loading_partitions",
    "wait_for_compaction_completed",
    "_wait_for_flushed",
)
FIRST_PAUSE = 0.02


class _Clock(threading.local):
    """Stands in for the module `time`. During a wait, pauses double until they are as long as pymilvus wants them."""

    pause: float | None = None

    def __getattr__(self, name: str):
        return getattr(time, name)

    def sleep(self, seconds: float) -> None:
        if self.pause is not None:
            seconds = min(seconds, self.pause)
            self.pause = 2 * seconds
        time.sleep(seconds)

    def with_backoff(self, wait):
        @functools.wraps(wait)
        def waiting(*args, **options):
            self.pause = FIRST_PAUSE
            try:
                return wait(*args, **options)
            finally:
                self.pause = None

        return waiting


@pytest.fixture(scope="session", autouse=True)
def poll_sooner():
    """Changes all synchronous clients of this process."""
    clock, handler = _Clock(), grpc_handler.GrpcHandler
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(grpc_handler, "time", clock)
        for name in WAITS:
            patch.setattr(handler, name, clock.with_backoff(getattr(handler, name)))
        yield
