"""Keeps a standby site busy with copying files, so that a test can interrupt it."""

from __future__ import annotations

import random

from regions import TIMEOUT
from rest_rows import call, create
from server import wait_until

#: Bytes per second at which small writes pass, while the files of `KEYS` take minutes.
TRICKLE = 10_000
KEYS = range(100)


def large_rows(keys=KEYS) -> list[dict]:
    return [{"id": key, "vector": [key, 1], "by": "first", "text": random.randbytes(15_000).hex()} for key in keys]


def fill(site, name: str = "books") -> dict[int, str]:
    """Creates a collection with some megabytes of unflushed rows, and returns what `rows` reads."""
    create(site, name)
    call(site, "entities/insert", collectionName=name, data=large_rows())
    return dict.fromkeys(KEYS, "first")


def restart(site, bandwidth: int = 0):
    if site.running():
        site.kill9()
    site.env["HOLDFAST_REGION__BANDWIDTH_MAX"] = str(bandwidth)
    return site.start(TIMEOUT)


def wait_until_copying(site) -> None:
    def is_copying():
        state = site.state()
        return state.get("lag_bytes", 0) > 1_000_000

    wait_until(f"{site.name} copies files", is_copying, TIMEOUT)
