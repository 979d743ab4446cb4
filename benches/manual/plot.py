"""The README's plot: Holdfast beside the other servers."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import matplotlib
from matplotlib.figure import Figure
from tables import SERVERS, number


def servers(results: dict[str, Any], path: Path) -> None:
    """Draws a panel of bars for each figure, from the results of `benches/servers`."""
    cases = results["cases"]
    panels = {
        "Searches a second, 16 clients\n(more is better)": (cases["throughput"], "queries_per_second"),
        "One client's wait, ms\n(less is better)": (cases["single"], "elapsed_ms"),
        "CPU ms if 1 % pass a filter\n(less is better)": (cases["filter-1"], "cpu_ms"),
        "CPU s to insert and index\n(less is better)": (results["servers"], "build_cpu_seconds"),
    }
    figure = Figure(figsize=(10, 2.3), layout="constrained")
    colours = ["tab:blue" if name == "holdfast" else "0.7" for name in SERVERS]
    for axes, (title, (by_server, key)) in zip(figure.subplots(1, 4, sharey=True), panels.items(), strict=True):
        values = [by_server[name][key] for name in SERVERS]
        axes.bar_label(axes.barh(list(SERVERS.values()), values, color=colours), list(map(number, values)), padding=3)
        axes.set_title(title, fontsize="medium", loc="left")
        axes.set(xticks=[], xlim=(0, 1.25 * max(values)), ylim=(len(SERVERS) - 0.5, -0.5))
        axes.tick_params(length=0)
        axes.spines[["top", "right", "bottom"]].set_visible(False)
    with matplotlib.rc_context({"svg.fonttype": "none", "svg.hashsalt": "servers"}):
        figure.savefig(path, metadata={"Date": None})
