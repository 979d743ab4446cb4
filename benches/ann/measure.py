"""Builds the indexes, then searches them in turns."""

from __future__ import annotations

import argparse
import contextlib
import json
import statistics
from typing import Any

from engines import Engine, Failed, Server, build
from set_files import VectorSet

#: Efforts that are tried, until recall is above the last target.
EFFORTS = (10, 12, 14, 17, 20, 24, 28, 34, 40, 48, 57, 68, 80, 96, 113, 135, 160, 190, 226, 320, 452, 640)
TARGETS = (0.90, 0.95, 0.99)


def run(engines: list[Engine], data: VectorSet, options: argparse.Namespace) -> dict[str, Any]:
    """Everything about one set: `{engine: {"build_cpu_seconds", "memory_mib", "rows_mib", "searches"}}`. `searches` has,
    per filter, a list of [effort, recall, seconds per query]."""
    results: dict[str, dict[str, Any]] = {}
    with contextlib.ExitStack() as stack:
        servers: dict[str, Server] = {}
        for engine in engines:
            name = f"{engine.name}-{options.m}-{options.ef_construction}"
            index = data.folder / "indexes" / name
            try:
                seconds = _built(engine, data, index, options)
                server = Server(engine, data, index, options.m, options.ef_construction)
            except Failed as reason:
                print(f"left out: {reason}", flush=True)
                continue
            stack.callback(server.stop)
            servers[engine.name] = server
            results[engine.name] = {
                "build_cpu_seconds": seconds,
                "memory_mib": server.memory_mib,
                "rows_mib": server.rows_mib,
                "searches": {},
            }
        for passing in options.filters:
            taking_part = {n: s for n, s in servers.items() if passing == "100" or s.engine.filters}
            for name, searches in _searches(taking_part, passing, options.rounds).items():
                results[name]["searches"][passing] = searches
    return results


def _built(engine: Engine, data: VectorSet, index: Any, options: argparse.Namespace) -> float:
    """The CPU time of building, from an earlier run if the index is there."""
    note = index.with_name(index.name + ".json")
    program = engine.command[0]
    if engine.name not in options.rebuild and note.is_file() and index.exists():
        return json.loads(note.read_text())["cpu_seconds"]
    print(f"{data.name}: {engine.name} builds ({program.rsplit('/', 1)[-1]})", flush=True)
    seconds = build(engine, data, index, options.m, options.ef_construction)
    note.write_text(json.dumps({"cpu_seconds": seconds}))
    return seconds


def _searches(servers: dict[str, Server], passing: str, rounds: int) -> dict[str, list[list[float]]]:
    """Finds the recall of each effort, then measures the efforts next to a target in turns."""
    tried: dict[str, dict[int, tuple[float, float]]] = {}
    for name, server in servers.items():
        tried[name] = {}
        for effort in EFFORTS:
            seconds, found = server.search(effort, passing)
            recall = server.data.recall(passing, found)
            tried[name][effort] = (recall, seconds)
            if recall >= TARGETS[-1] + 0.002:
                break
    needed = {name: _next_to_targets(efforts) for name, efforts in tried.items()}
    times = {name: {effort: [seconds] for effort, (_, seconds) in efforts.items()} for name, efforts in tried.items()}
    for _ in range(rounds):
        for place in range(max(map(len, needed.values()))):
            for name, efforts in needed.items():
                if place < len(efforts):
                    effort = efforts[place]
                    times[name][effort].append(servers[name].search(effort, passing)[0])
    queries = next(iter(servers.values())).data.queries
    return {
        name: [[effort, recall, _median(times[name][effort]) / queries] for effort, (recall, _) in efforts.items()]
        for name, efforts in tried.items()
    }


def _median(times: list[float]) -> float:
    """Without the first time, which warmed the caches, if there are others."""
    return statistics.median(times[1:] or times)


def _next_to_targets(efforts: dict[int, tuple[float, float]]) -> list[int]:
    """The efforts on both sides of each target."""
    ordered = sorted(efforts)
    needed = {ordered[0], ordered[-1]}
    for target in TARGETS:
        above = next((i for i, effort in enumerate(ordered) if efforts[effort][0] >= target), None)
        if above is not None:
            needed |= set(ordered[max(above - 1, 0) : above + 1])
    return sorted(needed)


def at_recall(searches: list[list[float]], target: float) -> float | None:
    """Seconds per query at this recall, interpolated. `None` if it is not reached."""
    before = None
    for _, recall, seconds in searches:
        if recall >= target:
            if before is None or recall == before[0]:
                return seconds
            share = (target - before[0]) / (recall - before[0])
            return before[1] + share * (seconds - before[1])
        before = (recall, seconds)
    return None
