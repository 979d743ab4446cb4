"""The tables and the plot, from what `results.json` holds."""

from __future__ import annotations

import math
import statistics
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from measure import CASES

BEST_LIBRARY = "the best library"
#: How many times Holdfast's CPU time a peer should need, by case.
TARGETS = {
    ("single", "redis"): 1.0,
    ("fields", "redis"): 1.0,
    ("batch", BEST_LIBRARY): 2.0,
    ("filter-10", "qdrant"): 1.0,
    ("filter-1", "qdrant"): 1.0,
    ("limit-100", "zvec"): 1.0,
    ("exact", "numpy"): 1 / 1.2,
    ("single", "milvus"): 12.0,
    ("single", "pgvector"): 4.5,
    ("batch", "milvus"): 5.0,
}
#: Cases that have the `ef` of `single`, and no recall of their own.
LIKE_SINGLE = ("fields", "batch", "vectors", "strong", "ping")
#: The lines for the cases that have more than a time per query.
DETAILS = (
    ("throughput", "queries_per_second", "queries/s"),
    ("throughput", "server_cores", "cores used by the server"),
    ("throughput", "client_cores", "cores used by the client"),
    ("single", "p99_ms", "p99, ms"),
    ("inserts", "p99_ms", "p99, ms"),
    ("inserts", "rows_per_second", "rows/s"),
)


def tables(run: dict[str, Any]) -> str:
    """Markdown. A ratio is the median over the rounds of a server's figure over that of the first server."""
    servers, cases = run["servers"], run["cases"]
    first = next(iter(servers))
    out = [run["setup"], "", *(f"- {name}: {server['version']}" for name, server in servers.items())]

    def head(title: str) -> None:
        out.extend(["", f"| {title} | {' | '.join(servers)} |", "|---|" + "---:|" * len(servers)])

    def line(title: str, cells: dict[str, str]) -> None:
        out.append(f"| {title} | {' | '.join(cells.get(name, '') for name in servers)} |")

    for what, title in (("cpu_ms", "the server's CPU time"), ("elapsed_ms", "median elapsed time")):
        if any(what in results[first] for results in cases.values()):
            head(f"{title} per query, ms")
        for case, results in cases.items():
            if what in results[first]:
                cells = {name: _number(result[what]) for name, result in results.items()}
                for name in list(cells)[1:]:
                    cells[name] += f" ({_ratio(results, name, what):.1f} x)"
                line(CASES[case].title, cells)
    head("")
    for case, what, title in DETAILS:
        if case in cases and what in cases[case][first]:
            line(f"{CASES[case].title}: {title}", {name: _number(r[what]) for name, r in cases[case].items()})
    for what, title in (("build_cpu_seconds", "inserting, indexing, compacting: CPU s"), ("idle", "idle: cores")):
        line(title, {name: _number(server[what]) for name, server in servers.items()})
    head("recall (`ef`)")
    for case, results in cases.items():
        if case not in LIKE_SINGLE:
            line(
                CASES[case].title,
                {name: f"{r['recall']:.3f} {_effort(r['ef'], r['mode'])}" for name, r in results.items()},
            )
    if targets := list(_targets(servers, cases)):
        out += ["", f"| CPU time over that of {first} | measured | target | |", "|---|---:|---:|---|", *targets]
    return "\n".join(out)


def _targets(servers: dict[str, Any], cases: dict[str, Any]) -> Iterator[str]:
    for (case, peer), least in TARGETS.items():
        results = cases.get(case, {})
        libraries = [name for name in results if servers[name]["is_library"]]
        named = libraries if peer == BEST_LIBRARY else [name for name in results if name.partition("-")[0] == peer]
        if not named:
            continue
        _, name = min((results[name]["cpu_ms"], name) for name in named)
        title, empty = f"{CASES[case].title}: {name}", 0.0
        if name in libraries and CASES[case].search.batch == 1 and "ping" in cases:
            title, empty = f"{title}, ours less an empty call", next(iter(cases["ping"].values()))["cpu_ms"]
        ratio = _ratio(results, name, "cpu_ms", empty)
        yield f"| {title} | {ratio:.2f} x | {least:.2g} x | {'reached' if ratio >= least else 'missed'} |"


def _ratio(results: dict[str, Any], name: str, what: str, less: float = 0.0) -> float:
    pairs = zip(results[name]["rounds"], next(iter(results.values()))["rounds"], strict=True)
    return statistics.median(other[what] / (first[what] - less) for other, first in pairs)


def _number(value: float) -> str:
    """At least three significant digits, and at most three decimals."""
    return f"{value:,.{min(max(2 - math.floor(math.log10(max(value, 1e-9))), 0), 3)}f}"


def plot(run: dict[str, Any], *paths: Path) -> None:
    """A dot for each server and case, with a line from its best round to its worst."""
    import matplotlib

    matplotlib.use("agg")
    matplotlib.rcParams |= {"svg.fonttype": "none", "svg.hashsalt": "servers"}
    from matplotlib import pyplot, ticker

    cases, servers = run["cases"], run["servers"]
    size = (11, 1.8 + 0.55 * len(cases))
    figure, panels = pyplot.subplots(1, 2, figsize=size, sharey=True, layout="constrained")
    titles = {"cpu_ms": "the server's CPU time per query, ms", "elapsed_ms": "elapsed time per query, ms"}
    for panel, (what, title) in zip(panels, titles.items(), strict=True):
        for place, (name, server) in enumerate(servers.items()):
            label = server["version"] if server["is_peer"] else name
            style = {"color": f"C{place}", "marker": "osD^v"[place % 5]}
            for row, results in enumerate(cases.values()):
                if what in results.get(name, ()):
                    rounds = [figures[what] for figures in results[name]["rounds"]]
                    height = row + 0.8 / len(servers) * (place - (len(servers) - 1) / 2)
                    panel.hlines(height, min(rounds), max(rounds), color=style["color"])
                    panel.plot(results[name][what], height, linestyle="", label=label, **style)
                    label = None
        panel.set(xscale="log", xlabel=f"{title} (less is better)")
        panel.xaxis.set_major_locator(ticker.LogLocator(subs=(1, 3)))
        panel.xaxis.set_major_formatter(ticker.StrMethodFormatter("{x:g}"))
        panel.xaxis.set_minor_formatter(ticker.NullFormatter())
        panel.grid(axis="x", which="both", alpha=0.25)
        for row in range(0, len(cases), 2):
            panel.axhspan(row - 0.5, row + 0.5, color="0.95", zorder=0)
    panels[0].set_yticks(range(len(cases)), [CASES[case].title for case in cases])
    panels[0].set_ylim(len(cases) - 0.5, -0.5)
    figure.suptitle(run["setup"], fontsize="medium")
    figure.legend(*panels[0].get_legend_handles_labels(), loc="outside lower center", ncols=4, frameon=False)
    for path in paths:
        figure.savefig(path, metadata={"Date": None} if path.suffix == ".svg" else None)


def _effort(ef: int, mode: str) -> str:
    return f"({ef}) {mode}" if ef else f"({mode or 'exact'})"
