"""Compares the CPU time of several builds of Holdfast in what a first user does.

    python benches/builds.py --bin release=target/release/holdfast --bin quick=target/quick/holdfast --data FOLDER

It shows whether the profile `quick` still optimises the right crates. Each build is a standalone server with default
settings. They take turns, and each figure is the median of the rounds. Builds after the first are shown as multiples of
the first, so this is the one benchmark that accepts any build.
"""

from __future__ import annotations

import argparse
import contextlib
import csv
import functools
import itertools
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import numpy as np
import numpy.typing as npt
from pymilvus import DataType, MilvusClient

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/e2e/support"))

import sets
from server import PROJECT, Server, wait_until

Vectors = npt.NDArray[np.float32]
INSERT_ROWS, QUERIES, BATCH = 1_000, 300, 100
CSV_ROWS, EMBEDDED_ROWS = 50_000, 100
#: Each round of searches is short, so there are this many for each load.
SEARCH_ROUNDS = 5
#: A fixed layout and a fixed effort, so that the builds do equal work. Otherwise a server changes the layout when it has
#: been idle for a while, and chooses the effort from a random sample.
INDEX_PARAMS = {"layout": "compact"}
SEARCH_PARAMS = {"params": {"ef": 64}}
IDLE_SECONDS, IDLE_CORES_MAX = 6, 0.03


class Build:
    """A running server, and the CPU seconds that each case took in each round."""

    def __init__(self, name: str, binary: Path, folder: Path) -> None:
        self.name = name
        self.binary = binary
        self.server = Server(folder / name, folder / f"{name}.log")
        self.server.binary = binary
        self.client = MilvusClient(self.server.start().uri)
        self.seconds: dict[str, list[float]] = {}

    def measure(self, case: str, work: Callable[[], object], count: int = 1) -> None:
        """Notes the CPU time of the server and of the commands that `work` runs, divided by `count`."""
        before = self.cpu_seconds()
        work()
        self.seconds.setdefault(case, []).append((self.cpu_seconds() - before) / count)

    def cpu_seconds(self) -> float:
        """CPU time of the server, and of all commands that have ended."""
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        return self.server.cpu_seconds() + commands.ru_utime + commands.ru_stime

    def create(self, dimension: int) -> None:
        """Creates and loads the collection."""
        schema = self.client.create_schema(enable_dynamic_field=True)
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("vector", DataType.FLOAT_VECTOR, dim=dimension)
        indexes = self.client.prepare_index_params()
        indexes.add_index("vector", "AUTOINDEX", metric_type="COSINE", params=INDEX_PARAMS)
        self.client.create_collection("rows", schema=schema, index_params=indexes)

    def load(self, rows: Vectors) -> None:
        """Inserts the rows, each with a dynamic field, and waits for their indexes and merges."""
        for start in range(0, len(rows), INSERT_ROWS):
            batch = enumerate(rows[start : start + INSERT_ROWS], start)
            self.client.insert("rows", [{"id": key, "vector": row, "tag": key % 10} for key, row in batch])
        self.client.flush("rows")
        wait_until("the server has indexed the rows", self.is_idle, timeout=3600, interval=1)

    def is_idle(self) -> bool:
        """Whether all rows have an index, and the server then does almost nothing for some seconds."""
        if self.client.describe_index("rows", "vector")["pending_index_rows"]:
            return False
        before = self.server.cpu_seconds()
        time.sleep(IDLE_SECONDS)
        return self.server.cpu_seconds() - before < IDLE_CORES_MAX * IDLE_SECONDS

    def search(self, queries: Vectors, per_call: int, condition: str = "") -> None:
        """Searches for each query, with this many in a call."""
        for start in range(0, len(queries), per_call):
            batch = queries[start : start + per_call]
            self.client.search("rows", batch, filter=condition, limit=10, search_params=SEARCH_PARAMS)

    def import_file(self, file: Path, *flags: str) -> None:
        """Imports a file with the build's own command."""
        command = [str(self.binary), "import", str(file), "--server", self.server.uri, *flags]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def write_table(file: Path, rows: int) -> Path:
    """Writes a CSV file with numbers and with sentences of the manual."""
    pages = sorted((PROJECT / "docs/guides").glob("*.md"))
    sentences = [it for page in pages for it in page.read_text().replace("\n", " ").split(". ") if 40 < len(it) < 300]
    with file.open("w", newline="") as out:
        table = csv.writer(out)
        table.writerow(["id", "year", "price", "text"])
        for key, text in zip(range(rows), itertools.cycle(sentences)):
            table.writerow([key, 1950 + key % 75, key % 997 / 10, text])
    return file


def run_round(builds: list[Build], rows: Vectors, queries: Vectors, folder: Path, embed: bool) -> None:
    """Runs each case with each build, and drops what it has stored."""
    partial = functools.partial
    for build in builds:
        build.create(rows.shape[1])
        build.measure(f"inserting and indexing {len(rows):,} rows", partial(build.load, rows))
        # Warms up the caches, and what the server derives on first use.
        build.search(queries, 1, "tag == 3")
        build.search(queries, 1)
    for _, build in itertools.product(range(SEARCH_ROUNDS), builds):
        build.measure("a search in a batch", partial(build.search, queries, BATCH), len(queries))
        build.measure("a single search", partial(build.search, queries, 1), len(queries))
        build.measure("a single search with a filter", partial(build.search, queries, 1, "tag == 3"), len(queries))
    table = write_table(folder / "table.csv", CSV_ROWS)
    texts = write_table(folder / "texts.csv", EMBEDDED_ROWS)
    for build in builds:
        build.client.drop_collection("rows")
        build.measure(f"importing {CSV_ROWS:,} rows of CSV", partial(build.import_file, table, "--text", "text"))
        build.client.drop_collection("table")
        if embed:
            build.measure(f"embedding {EMBEDDED_ROWS} texts", partial(build.import_file, texts, "--embed", "text"))
            build.client.drop_collection("texts")


def report(builds: list[Build]) -> str:
    """A table with the first build's time, and the ratio of each other build to it."""
    first, *others = builds
    lines = [f"| CPU time | {first.name}, ms |" + "".join(f" {it.name} over {first.name} |" for it in others)]
    lines.append("|---|" + "---:|" * len(builds))
    for case, seconds in first.seconds.items():
        ratios = (statistics.median(np.divide(it.seconds[case], seconds)) for it in others)
        lines.append(f"| {case} | {statistics.median(seconds) * 1e3:,.2f} |" + "".join(f" {it:.2f} |" for it in ratios))
    return "\n".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bin", action="append", required=True, metavar="NAME=PATH", help="may be repeated")
    parser.add_argument("--data", type=Path, help=f"{sets.DATA_HELP}; by default synthetic vectors")
    parser.add_argument("--rows", type=int, default=80_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--embed", action="store_true", help="also embed texts; each server downloads the model")
    options = parser.parse_args()
    binaries = {name: Path(path) for name, _, path in (it.partition("=") for it in options.bin)}
    if len(binaries) < len(options.bin) or not all(path.is_file() for path in binaries.values()):
        parser.error("each --bin is NAME=PATH of a binary, with a name of its own")
    if options.data:
        rows, queries = sets.real(options.data, options.rows, QUERIES)
    else:
        rows, queries = sets.synthetic(options.rows, QUERIES)
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="builds-")))
        builds = []
        for name, binary in binaries.items():
            builds.append(Build(name, binary.resolve(), folder))
            stack.callback(builds[-1].server.stop)
        for turn in range(options.rounds):
            # The order changes, so that no build always comes first.
            run_round(builds[::-1] if turn % 2 else builds, rows, queries, folder, options.embed)
        print(report(builds))


if __name__ == "__main__":
    main()
