"""Draws how costs grow, as an SVG with logarithmic axes."""

from __future__ import annotations

import math
from collections.abc import Iterator

from loaded import Point

WIDTH, HEIGHT = 340, 320
LEFT, RIGHT, TOP, BOTTOM = 50, 305, 35, 215
COLOURS = ("#0072b2", "#d55e00", "#009e73")

#: Each panel's part, which also is its horizontal axis, its title, and the legend of each figure that it shows.
PANELS = (
    ("segments", "CPU time, ms", {"search, ms": "search", "search at 0.95, ms": "at recall 0.95", "get, ms": "get"}),
    (
        "segments",
        "Segments visited",
        {"visited, default, no filter": "search", "visited, 0.95, no filter": "at recall 0.95", "segments": "all"},
    ),
    ("tenants", "A tenant of 100 rows", {"search, ms": "warm search, CPU ms", "first search, MB": "first search, MB"}),
)


def svg(results: dict[str, list[Point]]) -> str | None:
    """The plot, or `None` if no part with a panel was measured."""
    panels = ["\n".join(_panel(results[part], part, title, lines)) for part, title, lines in PANELS if part in results]
    if not panels:
        return None
    groups = "".join(f'<g transform="translate({at * WIDTH})">\n{panel}\n</g>\n' for at, panel in enumerate(panels))
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {len(panels) * WIDTH} {HEIGHT}" '
        f'font-family="sans-serif" font-size="12">\n<rect width="100%" height="100%" fill="white"/>\n{groups}</svg>\n'
    )


class Axis:
    """Maps the powers of ten around some values to the coordinates from `start` to `end`."""

    def __init__(self, values: list[float], start: int, end: int):
        self._low = math.floor(math.log10(min(values)))
        decades = max(math.ceil(math.log10(max(values))) - self._low, 1)
        self._start = start
        self._step = (end - start) / decades
        self.ticks = [10 ** (self._low + decade) for decade in range(decades + 1)]

    def __call__(self, value: float) -> float:
        return round(self._start + (math.log10(value) - self._low) * self._step, 1)


def _panel(points: list[Point], across: str, title: str, lines: dict[str, str]) -> Iterator[str]:
    x = Axis([point[across] for point in points], LEFT, RIGHT)
    y = Axis([point[label] for point in points for label in lines], BOTTOM, TOP)
    yield f'<text x="{LEFT}" y="{TOP - 14}" font-weight="bold">{title}</text>'
    yield f'<text x="{(LEFT + RIGHT) // 2}" y="{BOTTOM + 34}" text-anchor="middle">{across}</text>'
    for tick in x.ticks:
        yield f'<path d="M{x(tick)} {TOP}V{BOTTOM}" stroke="#ddd"/>'
        yield f'<text x="{x(tick)}" y="{BOTTOM + 17}" text-anchor="middle">{tick:,}</text>'
    for tick in y.ticks:
        yield f'<path d="M{LEFT} {y(tick)}H{RIGHT}" stroke="#ddd"/>'
        yield f'<text x="{LEFT - 6}" y="{y(tick) + 4}" text-anchor="end">{tick:,}</text>'
    for at, (label, legend) in enumerate(lines.items()):
        colour = COLOURS[at]
        dots = [(x(point[across]), y(point[label])) for point in points]
        path = " ".join(f"{left},{top}" for left, top in dots)
        yield f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="2"/>'
        yield from (f'<circle cx="{left}" cy="{top}" r="3" fill="{colour}"/>' for left, top in dots)
        yield f'<text x="{LEFT}" y="{BOTTOM + 56 + 16 * at}" fill="{colour}">{legend}</text>'
