"""How much faster Holdfast builds and searches on several threads. By elapsed time, so the machine must be idle."""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import tempfile
from pathlib import Path

from engines import Engine
from set_files import TOP_K, VectorSet

EFFORT = 64
#: Times that all queries are searched in a round.
PASSES = 5


def table(engines: list[Engine], data: VectorSet, options: argparse.Namespace) -> str:
    """Medians over rounds in which the two numbers of threads take turns."""
    many = options.threads
    out = [
        f"\n## {data.name}: one thread and {many}, {options.rounds} rounds, searches at ef {EFFORT}\n",
        f"| engine | build s, 1 | build s, {many} | x | queries/s, 1 | queries/s, {many} | x |",
        "|---|" + "---:|" * 6,
    ]
    for engine in engines:
        rounds = [_round(engine, data, options, 1) + _round(engine, data, options, many) for _ in range(options.rounds)]
        build, rate, build_many, rate_many = map(statistics.median, zip(*rounds, strict=True))
        out.append(
            f"| {engine.name} | {build:.2f} | {build_many:.2f} | {build / build_many:.2f} "
            f"| {rate:,.0f} | {rate_many:,.0f} | {rate_many / rate:.2f} |"
        )
    return "\n".join(out)


def _round(engine: Engine, data: VectorSet, options: argparse.Namespace, threads: int) -> tuple[float, float]:
    """Seconds of building, and queries per second."""
    environment = {**os.environ, "RAYON_NUM_THREADS": str(threads)}
    with tempfile.TemporaryDirectory(dir=data.folder) as folder:

        def seconds(mode: str, requests: str) -> float:
            command = engine.arguments(mode, data, Path(folder) / "index", options.m, options.ef_construction)
            lines = subprocess.check_output(command, input=requests, text=True, env=environment).splitlines()
            return statistics.median(answer["seconds"] for answer in map(json.loads, lines) if "seconds" in answer)

        return seconds("build", ""), data.queries / seconds("serve", f"{EFFORT} {TOP_K} 100\n" * PASSES)
