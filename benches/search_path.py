"""Counts what a server does for one search: instructions, allocations, cache lines and wake-ups.

    python benches/search_path.py --bin target/release/holdfast [--save]

Valgrind counts, so the speed of the machine matters little. It counts only in the tasks of connection and call, which
leaves out background work. The floor is gRPC's health check, which tonic answers on the same port without our code.
The exit code is 1 if a call takes a tenth more instructions than `search_path.json` has for this kind of processor.
"""

from __future__ import annotations

import argparse
import collections
import contextlib
import itertools
import json
import platform
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import grpc
import numpy as np
from pymilvus import DataType, MilvusClient

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/e2e/support"))

import sets
from build_kind import require_release_build
from server import Server, wait_until

KEPT = Path(__file__).with_suffix(".json")
GROWTH_MAX = 1.1
NAME, ROWS, DIM, CALLS = "rows", 5_000, 384, 30
#: Valgrind makes a search so slow that the server hands the next ones to other threads, for this many times as long.
PAUSE_FACTOR = 20
#: After a start, the server asks the kernel for the vectors of each search until this many have needed no disk.
WARM_UP = 300
#: Each of these functions is one jump. Its instructions are counted only in `TASKS`, unlike its calls.
ALLOCATION = re.compile(r"^fn=\S*__rust_(?:alloc|alloc_zeroed|realloc)\n\S+ (\d+)", re.MULTILINE)
#: Cache lines are the misses of these first-level caches.
CACHES = ("--cache-sim=yes", "--I1=32768,8,64", "--D1=32768,8,64", "--LL=1048576,16,64")
CALLGRIND = ("valgrind", "--tool=callgrind", "--instr-atstart=no", "--compress-strings=no")
TASKS = (
    "--toggle-collect=tonic::transport::server::serve_connection::<*>::{closure#0}",
    "--toggle-collect=<hyper::proto::h2::server::H2Stream<*> as core::future::future::Future>::poll",
)
COLUMNS = ("instructions", "allocations", "cache lines of code", "of data", "wake-ups")

#: Each call has the next number, so that no filter is in a cache.
NUMBERS = itertools.cycle(range(900))


@contextlib.contextmanager
def serving(binary: Path, work: Path, *wrapper: str) -> Iterator[tuple[Server, MilvusClient]]:
    """A server, and its client."""
    # Otherwise so few rows would get no graph.
    env = {"HOLDFAST_COORDINATOR__INDEX_ROWS_MIN": "1024"}
    server = Server(work / "data", work / "log", env=env, wrapper=wrapper)
    server.binary = binary
    server.start(timeout=600)
    try:
        with contextlib.closing(MilvusClient(server.uri)) as client:
            yield server, client
    finally:
        server.kill9()


def fill(client: MilvusClient, vectors: np.ndarray) -> None:
    """One indexed segment."""
    schema, indexes = client.create_schema(), client.prepare_index_params()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("tag", DataType.INT64)
    schema.add_field("text", DataType.VARCHAR, max_length=200)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=DIM)
    client.create_collection(NAME, schema=schema, consistency_level="Bounded")
    rows = enumerate(vectors.tolist())
    client.insert(NAME, [{"id": key, "tag": key % 1_000, "text": f"{key:0150}", "v": vector} for key, vector in rows])
    client.flush(NAME)
    indexes.add_index("v", index_type="HNSW", metric_type="L2")
    indexes.add_index("tag", index_type="AUTOINDEX")
    client.create_index(NAME, indexes)
    for field in ("v", "tag"):
        wait_until("it is indexed", lambda at=field: not client.describe_index(NAME, at)["pending_index_rows"], 600)


def calls(server: Server, client: MilvusClient, queries: np.ndarray) -> dict[str, Callable[[int], object]]:
    """The kinds of calls, to a server that is warm."""
    health = grpc.insecure_channel(server.grpc_address).unary_unary("/grpc.health.v1.Health/Check")

    def search(number: int, limit: int = 10, **more: Any) -> object:
        effort = {"params": {"ef": max(limit, 16)}}
        return client.search(NAME, [queries[number % CALLS]], limit=limit, search_params=effort, **more)

    kinds: dict[str, Callable[[int], object]] = {
        "tonic alone": lambda _: health(b""),
        "a call that does nothing": lambda _: client.get_server_version(),
        "one query": search,
        "with two fields": lambda number: search(number, output_fields=["tag", "text"]),
        "10 % pass a new filter": lambda number: search(number, filter=f"tag >= {number} and tag < {number + 100}"),
        "limit 100": lambda number: search(number, 100),
    }
    client.load_collection(NAME)
    for number in range(WARM_UP):
        # The first scans derive 1-bit codes.
        search(number, filter="tag < 100" if number < 50 else "")
    return kinds


def wake_ups(pid: int, call: Callable[[int], object]) -> float:
    """How often the threads of a process sleep for a call."""

    def so_far() -> int:
        count = 0
        for status in Path(f"/proc/{pid}/task").glob("*/status"):
            with contextlib.suppress(OSError):  # the thread has just ended
                count += int(status.read_text().split("\nvoluntary_ctxt_switches:")[1].split()[0])
        return count

    counts = [so_far()]
    for number in itertools.islice(NUMBERS, WARM_UP):
        call(number)
        counts.append(so_far())
    return float(np.median(np.diff(counts)))


class Callgrind:
    """The counters of a process that writes its profiles to `work`."""

    def __init__(self, pid: int, work: Path):
        self._pid, self._work, self._dumps = pid, work, 0
        self._tell("instrumentation", "on")

    def count(self, name: str, call: Callable[[int], object]) -> dict[str, float]:
        """The counts of a call. Its profile gets its name."""
        self._profile(call, 2)
        path = self._profile(call, CALLS).rename(self._work / (re.sub(r"\W+", "-", name) + ".profile"))
        profile = path.read_text()
        if not all(task in profile for task in ("serve_connection", "H2Stream")):
            raise SystemExit("the binary lacks a function of TASKS: build it with symbols, or correct the names")
        names, totals = (profile.split(f"\n{line}:")[1].split("\n")[0].split() for line in ("events", "totals"))
        events = collections.Counter(dict(zip(names, map(int, totals), strict=False)))
        allocations = sum(map(int, ALLOCATION.findall(profile)))
        found = (events["Ir"], allocations, events["I1mr"], events["D1mr"] + events["D1mw"])
        return {column: count / CALLS for column, count in zip(COLUMNS, found, strict=False)}

    def _profile(self, call: Callable[[int], object], count: int) -> Path:
        """Makes calls, and returns the file with their counts."""
        for number in itertools.islice(NUMBERS, count):
            sent = time.monotonic()
            call(number)
            time.sleep(PAUSE_FACTOR * (time.monotonic() - sent))
        self._tell("dump")
        self._dumps += 1
        return self._work / f"callgrind.{self._dumps}"

    def _tell(self, *command: str) -> None:
        subprocess.run(["vgdb", f"--pid={self._pid}", *command], check=True, capture_output=True)


def measure(binary: Path, work: Path) -> dict[str, dict[str, float]]:
    """The counts of each kind of call."""
    vectors, queries = sets.synthetic(ROWS, CALLS, DIM)
    with serving(binary, work) as (server, client):
        fill(client, vectors)
        kinds = calls(server, client, queries)
        counts = {name: {"wake-ups": wake_ups(server.process.pid, call)} for name, call in kinds.items()}
    valgrind = (*CALLGRIND, *CACHES, *TASKS, f"--callgrind-out-file={work}/callgrind")
    with serving(binary, work, *valgrind) as (server, client):
        kinds = calls(server, client, queries)
        counters = Callgrind(server.process.pid, work)
        for name, call in kinds.items():
            counts[name] |= counters.count(name, call)
    return counts


def main() -> int:
    """The command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bin", type=Path, required=True, help="a release build")
    parser.add_argument("--save", action="store_true", help=f"write the instructions to {KEPT.name}")
    parser.add_argument("--profiles", type=Path, metavar="FOLDER", help="keep the profiles, for callgrind_annotate")
    options = parser.parse_args()
    require_release_build(options.bin)
    if not shutil.which("valgrind"):
        parser.error("this needs Valgrind")
    with tempfile.TemporaryDirectory(prefix="search-path-") as work:
        counts = measure(options.bin.resolve(), Path(work))
        if options.profiles:
            options.profiles.mkdir(parents=True, exist_ok=True)
            for profile in Path(work).glob("*.profile"):
                shutil.copy(profile, options.profiles)
    print(f"| per call | {' | '.join(COLUMNS)} |\n|---|" + "---:|" * len(COLUMNS))
    for name, row in counts.items():
        print(f"| {name} | {' | '.join(f'{row[column]:,.0f}' for column in COLUMNS)} |")
    kept, kind = json.loads(KEPT.read_text()), platform.machine()
    if options.save:
        kept[kind] = {name: round(row["instructions"]) for name, row in counts.items()}
        KEPT.write_text(json.dumps(kept, indent=1) + "\n")
    if kind not in kept:
        print(f"nothing is kept for {kind}: run this with --save")
        return 1
    longer = [name for name, most in kept[kind].items() if counts[name]["instructions"] > GROWTH_MAX * most]
    if longer:
        print(f"more instructions than {KEPT.name} allows: {', '.join(longer)}")
    return int(bool(longer))


if __name__ == "__main__":
    sys.exit(main())
