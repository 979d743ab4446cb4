"""The tables and the plot."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
from matplotlib import ticker
from matplotlib.figure import Figure
from parts import FIXED, TARGETS, Results
from peers import PEERS

STYLES: dict[str, dict[str, Any]] = {
    TARGETS: {"color": "tab:red", "marker": "o", "linestyle": "", "zorder": 4},
    FIXED: {"color": "tab:blue", "marker": ".", "linewidth": 2},
    "SymphonyQG": {"color": "tab:purple", "marker": "."},
    "ScaNN": {"color": "tab:orange", "marker": "."},
    "faiss-ivf": {"color": "tab:green", "marker": "."},
    "faiss-hnsw": {"color": "tab:gray", "marker": "."},
}
BACKGROUND = {"facecolor": "white", "alpha": 0.7, "linewidth": 0, "pad": 0}
#: The recalls at the ends of the plot. A higher recall is drawn at the upper end.
LOWEST, HIGHEST = 0.8, 0.9995


def tables(results: Results) -> str:
    """What was measured on one set, as Markdown."""
    lines = [f"## {results.title}"]
    if points := [point for name in (TARGETS, FIXED) for point in results.series.get(name, [])]:
        lines += [
            "",
            "| search | recall | ms, median | ms, mean | distances | methods |",
            "|---|---:|---:|---:|---:|---|",
        ]
        for p in points:
            lines.append(
                f"| {p.label} | {p.recall:.3f} | {p.ms:.3f} | {p.mean_ms:.3f} | {p.distances:,.0f} | {p.methods} |"
            )
    if results.ratios:
        lines += ["", "| cost | measured | goal | |", "|---|---:|---:|---|"]
        for ratio in results.ratios:
            value = f"{ratio.value:.2f} x" if ratio.value else "the other does not reach the target"
            value += f" ({ratio.other})" if ratio.other else ""
            verdict = "missed" if ratio.value and ratio.most and ratio.value > ratio.most else ""
            lines.append(f"| {ratio.what} | {value} | {f'{ratio.most} x' if ratio.most else ''} | {verdict} |")
    if results.checks:
        lines += ["", "| recall | measured | at least | |", "|---|---:|---:|---|"]
        for check in results.checks:
            lines.append(
                f"| {check.what} | {check.recall:.3f} | {check.least:.2f} | {'' if check.holds else 'FAILED'} |"
            )
    return "\n".join(lines) + "\n"


def plot(measured: list[Results], path: Path) -> None:
    """CPU time against recall, with a panel for each set."""
    columns = min(len(measured), 2)
    rows = -(-len(measured) // columns)
    figure = Figure(figsize=(6.5 * columns, 4.4 * rows + 0.6), layout="constrained")
    for position, results in enumerate(measured):
        panel = figure.add_subplot(rows, columns, position + 1)
        for name, points in results.series.items():
            # The last point to the left of the plot stays, so that its line enters from the side.
            points = points[max(sum(point.recall < LOWEST for point in points) - 1, 0) :]
            recalls = [min(point.recall, HIGHEST) for point in points]
            times = [point.mean_ms if name == TARGETS else point.ms for point in points]
            panel.plot(recalls, times, label=name if name in PEERS else f"Holdfast, {name}", **STYLES[name])
            if name == TARGETS:
                _label(panel, [point.label for point in points], recalls, times)
        panel.set(title=results.title, xlabel="recall", ylabel="CPU ms for a query", yscale="log")
        panel.set_xscale("function", functions=(lambda r: -np.log(np.maximum(1 - r, 1e-9)), lambda x: 1 - np.exp(-x)))
        panel.set_xticks([LOWEST, 0.9, 0.95, 0.98, 0.99, 0.995, 0.998, HIGHEST])
        panel.set_xlim(LOWEST, (1 + HIGHEST) / 2)
        panel.xaxis.set_major_formatter(lambda recall, _: f"{'≥ ' if recall == HIGHEST else ''}{recall:g}")
        panel.yaxis.set_major_locator(ticker.LogLocator(subs=(1, 2, 5)))
        panel.yaxis.set_major_formatter("{x:g}")
        panel.yaxis.set_minor_formatter(ticker.NullFormatter())
        panel.grid(alpha=0.3)
    figure.legend(*figure.axes[0].get_legend_handles_labels(), loc="outside lower center", ncols=3, frameon=False)
    figure.savefig(path, metadata={"Date": None})


def _label(panel: Any, labels: list[str], recalls: list[float], times: list[float]) -> None:
    """Names the points. Those that lie close together share a text."""
    places = np.log([1 - np.array(recalls), times]).T
    groups: dict[int, list[str]] = {}
    for point, label in enumerate(labels):
        near = (first for first in groups if (np.abs(places[first] - places[point]) < (0.3, 0.15)).all())
        groups.setdefault(next(near, point), []).append(label)
    for first, names in groups.items():
        where = {"xytext": (-6, 6), "textcoords": "offset points", "ha": "right", "bbox": BACKGROUND}
        panel.annotate(", ".join(names), (recalls[first], times[first]), color="tab:red", **where)
