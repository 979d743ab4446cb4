"""The engines that are measured. Each runs in a process of its own, on one thread, and measures its own CPU time.

    PROGRAM build SET INDEX METRIC DIM M EF_CONSTRUCTION    builds the index, writes it to INDEX and ends
    PROGRAM serve SET INDEX METRIC DIM M EF_CONSTRUCTION    opens it, then answers each line of standard input

A line to a server is `EF TOP_K FILTER`: search every query of the set with this effort, under one of
`set_files.FILTERS`. All answers are JSON, one per line:

    build                      {"cpu_seconds": 4.2}
    serve, once it is ready    {"memory_mib": 37.0}, and "rows_mib" if the full vectors come on top
    serve, for each line       {"cpu_seconds": 0.2, "found": [TOP_K rows per query, -1 where there is none]}

Holdfast also reports the elapsed `seconds`, and uses as many threads as RAYON_NUM_THREADS says.
"""

from __future__ import annotations

import dataclasses
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
from set_files import TOP_K, VectorSet

HERE = Path(__file__).resolve().parent
PROJECT = HERE.parents[1]
HNSWLIB = "0.8.0"
#: Engines run on one thread.
ENVIRONMENT = {**os.environ, "RAYON_NUM_THREADS": "1"}


@dataclasses.dataclass(frozen=True)
class Engine:
    """How to start an engine."""

    name: str
    command: tuple[str, ...]
    #: Arguments after the common ones.
    extra: tuple[str, ...] = ()
    #: Whether a search can have a filter.
    filters: bool = False

    def arguments(self, mode: str, data: VectorSet, index: Path, m: int, ef_construction: int) -> list[str]:
        numbers = [str(n) for n in (data.dim, m, ef_construction)]
        return [*self.command, mode, str(data.folder), str(index), data.metric, *numbers, *self.extra]


class Failed(Exception):
    """An engine ended early. The text has the end of its log."""


def build(engine: Engine, data: VectorSet, index: Path, m: int, ef_construction: int) -> float:
    """Builds an index. Returns the CPU time that it took."""
    if index.is_dir():
        shutil.rmtree(index)
    index.unlink(missing_ok=True)
    index.parent.mkdir(parents=True, exist_ok=True)
    command = engine.arguments("build", data, index, m, ef_construction)
    ended = subprocess.run(command, capture_output=True, text=True, env=ENVIRONMENT, check=False)
    if ended.returncode != 0:
        raise Failed(f"{engine.name} did not build: {ended.stderr[-500:]}")
    return json.loads(ended.stdout.splitlines()[-1])["cpu_seconds"]


class Server:
    """A running engine with an open index."""

    def __init__(self, engine: Engine, data: VectorSet, index: Path, m: int, ef_construction: int) -> None:
        self.engine, self.data = engine, data
        self.log = index.with_name(index.name + ".log")
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(
                engine.arguments("serve", data, index, m, ef_construction),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                env=ENVIRONMENT,
            )
        assert self.process.stdin and self.process.stdout, "both are pipes"
        self.requests, self.answers = self.process.stdin, self.process.stdout
        ready = self._answer()
        self.memory_mib: float = ready["memory_mib"]
        self.rows_mib: float = ready.get("rows_mib", 0)

    def _answer(self) -> dict[str, Any]:
        line = self.answers.readline()
        if not line:
            log = self.log.read_text("utf-8", "replace")[-500:]
            raise Failed(f"{self.engine.name} ended with {self.process.wait()}: {log}")
        return json.loads(line)

    def search(self, ef: int, passing: str) -> tuple[float, np.ndarray]:
        """Searches all queries. Returns the CPU time, and the rows found."""
        self.requests.write(f"{ef} {TOP_K} {passing}\n")
        self.requests.flush()
        answer = self._answer()
        return answer["cpu_seconds"], np.array(answer["found"]).reshape(self.data.queries, TOP_K)

    def stop(self) -> None:
        """Ends the process."""
        self.requests.close()
        try:
            self.process.wait(10)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()


def holdfast() -> Path:
    """Builds the program that searches with Holdfast's index. Returns its path."""
    command = ["cargo", "build", "--release", "-p", "holdfast-index", "--example", "ann_server"]
    built = subprocess.run(
        [*command, "--message-format=json-render-diagnostics"],
        cwd=PROJECT,
        stdout=subprocess.PIPE,
        text=True,
        check=True,
    )
    artifacts = [json.loads(line) for line in built.stdout.splitlines()]
    return Path(next(a["executable"] for a in artifacts if a.get("target", {}).get("name") == "ann_server"))


def hnswlib(work: Path) -> Path:
    """Downloads hnswlib's source package, whose header is the library, and compiles a program over it."""
    program = work / f"hnswlib-{HNSWLIB}"
    source = HERE / "hnswlib_server.cpp"
    if program.is_file() and program.stat().st_mtime > source.stat().st_mtime:
        return program
    package = work / "hnswlib-source"
    if not package.is_dir():
        fetch = ["download", "--quiet", "--no-deps", "--no-binary=hnswlib", f"--dest={work}", f"hnswlib=={HNSWLIB}"]
        subprocess.run([sys.executable, "-m", "pip", *fetch], check=True)
        shutil.unpack_archive(work / f"hnswlib-{HNSWLIB}.tar.gz", package)
    include = package / f"hnswlib-{HNSWLIB}"
    flags = ["-O3", "-march=native", "-std=c++17", f"-I{include}"]
    subprocess.run(["c++", *flags, str(source), "-o", str(program)], check=True)
    return program


#: Every engine. hnswlib is the one to which the others are compared.
NAMES = (
    "hnswlib",
    "holdfast-fast",
    "holdfast-compact",
    "holdfast-hnsw_rs",
    "holdfast-ivf",
    "holdfast-ivf_sq8",
    "symphonyqg",
    "glass",
    "qdrant",
    "faiss",
)


def prepared(name: str, work: Path) -> Engine:
    """An engine that can be started. Its program is compiled first if it has one."""
    if name == "hnswlib":
        return Engine(name, (str(hnswlib(work)),), filters=True)
    if name.startswith("holdfast"):
        _, _, variant = name.partition("-")
        return Engine(name, (str(holdfast()),), extra=(variant,), filters=True)
    return Engine(name, (sys.executable, str(HERE / "peer_server.py"), name), filters=name == "faiss")
