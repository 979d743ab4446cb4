"""Prints the measured points, and the figures that have a target."""

from __future__ import annotations

import itertools
from collections.abc import Iterator

from loaded import Point

#: The least recall of each target that counts as reached.
RECALL_MIN = {"default": 0.97, "0.95": 0.94}

#: A label, its value, and the most that it should be.
Goal = tuple[str, float, float]


def figure(value: float) -> str:
    """Formats a number with three digits, or as a whole number if it has more."""
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def print_points(part: str, points: list[Point]) -> None:
    """Prints a column for each size."""
    print(f"\n{part}")
    for label in points[0]:
        print(f"  {label:36}" + "".join(f"{figure(point[label]):>12}" for point in points))


def print_targets(results: dict[str, list[Point]]) -> None:
    """Prints each figure beside its target. Labels name the sizes that were measured."""

    def line(label: str, value: float, target: str, is_reached: bool) -> None:
        print(f"  {label:72}{figure(value):>8}  {target:14}{'reached' if is_reached else 'MISSED'}")

    print("\ntargets, which are meant for 10, 70 and 700 segments, and for a thousand and a million tenants")
    for part, goals in (("segments", _of_segments), ("tenants", _of_tenants), ("restart", _of_restart)):
        for label, value, most in goals(results[part]) if part in results else ():
            line(label, value, f"at most {most:g}", value <= most)
    for part, suffix in (("segments", ""), ("drift", ", drifting subjects")):
        for point, (target, least) in itertools.product(results.get(part, [])[-1:], RECALL_MIN.items()):
            for label, value in point.items():
                if label.startswith(f"recall, {target},"):
                    line(f"{point['segments']} segments{suffix}: {label}", value, f"at least {least}", value >= least)


def _of_segments(points: list[Point]) -> Iterator[Goal]:
    first, last = points[0], points[-1]
    count = last["segments"]
    if first is not last:
        yield f"a get by key, {count} segments over {first['segments']}", last["get, ms"] / first["get, ms"], 2
    for tenth in points:
        if tenth["rows"] == last["rows"] // 10:
            label = f"a search of ten times the rows, {count} segments over {tenth['segments']}"
            yield label, last["search, ms"] / tenth["search, ms"], 3.5
    yield f"{count} segments, target 0.95: segments visited", last["visited, 0.95, no filter"], 60
    written = last["written per byte: segments"] + last["written per byte: indexes"]
    yield f"{count} segments: bytes of segments and indexes written per byte loaded", written, 5


def _of_tenants(points: list[Point]) -> Iterator[Goal]:
    first, last = points[0], points[-1]
    yield "a cold tenant of 100 rows, segments open: requests", last["segments open, requests"], 3
    yield "a cold tenant of 100 rows, segments open: MB", last["segments open, MB"], 0.3
    yield "the very first search of one after a start: MB", last["first search, MB"], 1
    if first is not last:
        label = f"a warm tenant's search, {last['tenants']:,} tenants over {first['tenants']:,}"
        yield label, last["search, ms"] / first["search, ms"], 1.2
        more = (last["anonymous memory, MB"] - first["anonymous memory, MB"]) * 1e6
        yield "anonymous memory for each idle tenant: bytes", more / (last["tenants"] - first["tenants"]), 100


def _of_restart(points: list[Point]) -> Iterator[Goal]:
    for point in points:
        label = f"{point['rows']:,} rows in {point['cgroup, MiB']:,} MiB: MB read per search after the first 200"
        yield label, point["read per search, later, MB"], 1
