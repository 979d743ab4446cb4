"""The table and the plot."""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import Any

from measure import TARGETS, at_recall
from set_files import TOP_K, VectorSet

#: The engine to which the others are compared.
BASE = "hnswlib"


def table(measured: dict[str, Any], data: VectorSet, options: argparse.Namespace) -> str:
    """Speed without a filter and building, then speed under filters. `x` is a ratio to hnswlib."""
    out = [
        f"\n## {data.name}: {data.rows:,} x {data.dim}, {data.metric}, M {options.m}, "
        f"efConstruction {options.ef_construction}, {data.queries:,} queries, {options.rounds} rounds, one thread\n",
        "| engine | " + " | ".join(f"queries/s at {t:.2f} | x" for t in TARGETS) + " | build CPU s | x | memory MiB |",
        "|---|" + "---:|" * (2 * len(TARGETS) + 3),
    ]
    base = measured[BASE]
    for name, engine in _fastest_first(measured, "100"):
        cells = [c for t in TARGETS for c in _speed(engine, base, "100", t)]
        built = engine["build_cpu_seconds"]
        cells += [f"{built:.1f}", f"{built / base['build_cpu_seconds']:.2f}", _memory(engine)]
        out.append(f"| {name} | " + " | ".join(cells) + " |")
    for passing in [f for f in options.filters if f != "100"]:
        out += [
            f"\nA filter that passes {passing} % of the rows:\n" if passing.isdigit() else f"\nA {passing} filter:\n",
            "| engine | " + " | ".join(f"queries/s at {t:.2f} | x" for t in TARGETS) + " |",
            "|---|" + "---:|" * (2 * len(TARGETS)),
        ]
        for name, engine in _fastest_first(measured, passing):
            cells = [c for t in TARGETS for c in _speed(engine, base, passing, t)]
            out.append(f"| {name} | " + " | ".join(cells) + " |")
    return "\n".join(out)


def _fastest_first(measured: dict[str, Any], passing: str) -> list[tuple[str, dict[str, Any]]]:
    taking_part = [(name, engine) for name, engine in measured.items() if passing in engine["searches"]]
    return sorted(taking_part, key=lambda e: at_recall(e[1]["searches"][passing], 0.95) or float("inf"))


def _speed(engine: dict[str, Any], base: dict[str, Any], passing: str, target: float) -> list[str]:
    """Queries per second at a recall, and the ratio. With `*`, the smallest effort already has a higher recall."""
    searches = engine["searches"][passing]
    seconds, compared = at_recall(searches, target), at_recall(base["searches"].get(passing, []), target)
    if seconds is None:
        return ["-", "-"]
    above = "*" if searches[0][1] >= target else ""
    return [f"{1 / seconds:,.0f}{above}", f"{compared / seconds:.2f}" if compared else "-"]


def _memory(engine: dict[str, Any]) -> str:
    beside = f" + {engine['rows_mib']:.0f} of rows" if engine["rows_mib"] else ""
    return f"{engine['memory_mib']:.0f}{beside}"


def plot(results: dict[str, dict[str, Any]], path: Path) -> Path:
    """Recall against queries per second: a panel per set, a line per engine."""
    import matplotlib

    matplotlib.use("svg")
    matplotlib.rcParams["svg.fonttype"] = "none"
    from matplotlib import pyplot

    figure, panels = pyplot.subplots(1, len(results), figsize=(6.5 * len(results), 5), squeeze=False)
    for panel, (name, measured) in zip(panels[0], results.items(), strict=True):
        for engine, figures in _fastest_first(measured, "100"):
            points = [(recall, 1 / seconds) for _, recall, seconds in figures["searches"]["100"] if recall >= 0.8]
            style = {"linewidth": 2.5} if engine.startswith("holdfast") else {"linewidth": 1.2}
            panel.plot(*zip(*points, strict=True), marker=".", label=engine, **style)
        panel.set(title=name, xlabel=f"recall@{TOP_K}", ylabel="queries per second, one thread", yscale="log")
        panel.grid(which="both", alpha=0.3)
        panel.legend()
    figure.tight_layout()
    figure.savefig(path, metadata={"Date": None})
    return path
