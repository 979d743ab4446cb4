"""Measurements as text, their ratios beside the targets, and the plot."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from matplotlib.figure import Figure


@dataclass
class Result:
    """One measurement. Its unit is a call, an imported row, or an idle second."""

    case: str
    nodes: int
    per_second: float
    #: Inserts a second that were made meanwhile.
    beside: float = 0
    #: Calls of the measured kind that the background has in a second.
    in_background: float = 0
    #: CPU time and received internal calls for a unit, by process, without the background.
    cpu_ms: dict[str, float] = field(default_factory=dict)
    calls: dict[str, float] = field(default_factory=dict)
    #: Cores that each process uses without the measured calls.
    background: dict[str, float] = field(default_factory=dict)

    def rate(self) -> float:
        return self.per_second

    def total_ms(self) -> float:
        return sum(self.cpu_ms.values())

    def proxy_ms(self) -> float:
        return self.cpu_ms["proxy-1"]

    def allowed(self) -> float:
        """Units a second until a process other than the proxy would fill a core of its own."""
        costs = ((name, ms) for name, ms in self.cpu_ms.items() if ms > 0 and role(name) != "proxy")
        return self.in_background + min(1e3 * (1 - self.background.get(name, 0)) / ms for name, ms in costs)


def role(process: str) -> str:
    return process.rstrip("-0123456789")


def by_role(values: dict[str, float]) -> dict[str, list[float]]:
    return {role(it): [value for name, value in values.items() if role(name) == role(it)] for it in values}


#: A case, what is compared as its nodes grow, and the target for a number of nodes over one.
GROWTH: tuple[tuple[str, str, Callable[[Result], float], dict[int, float]], ...] = (
    ("searches", "searches", Result.allowed, {8: 7}),
    ("searches, one client", "searches of one client", Result.allowed, {}),
    ("unflushed", "searches with unflushed rows", Result.allowed, {8: 6}),
    ("beside inserts", "searches beside inserts", Result.allowed, {8: 5}),
    ("strong", "Strong searches", Result.allowed, {8: 4}),
    ("inserts", "inserts", Result.allowed, {}),
    ("searches, quotas", "searches", Result.rate, {}),
    ("strong, quotas", "Strong searches", Result.rate, {}),
    ("inserts, quotas", "inserts", Result.rate, {}),
    ("imports, quotas", "rows imported and indexed", Result.rate, {4: 3}),
)
METHODS: dict[Callable[[Result], float], str] = {
    Result.allowed: "by the busiest node",
    Result.rate: "measured under quotas",
}
#: Two cases whose CPU time is compared, and the highest ratio that meets the target.
COSTS = (
    ("searches, one client", "standalone, one client", "separate roles over standalone, one client", 2),
    ("searches", "standalone", "separate roles over standalone, saturated", 2),
    ("combined, one client", "standalone, one client", "combined nodes over standalone, one client", 1.2),
    ("combined", "standalone", "combined nodes over standalone, saturated", 1.2),
    ("idle", "idle, baseline", "an idle cluster over the baseline", 0.3),
)


def series(results: list[Result], case: str) -> list[Result]:
    return [result for result in results if result.case == case]


def print_result(result: Result) -> None:
    beside = f", beside {result.beside:.0f} inserts a second" if result.beside else ""
    print(f"{result.case}, {result.nodes} x: {result.per_second:.0f} a second, {result.total_ms():.3f} ms each{beside}")
    calls = by_role(result.calls)
    for name, times in by_role(result.cpu_ms).items():
        ms, received = " ".join(f"{it:z.3f}" for it in times), " ".join(f"{it:z.2f}" for it in calls[name])
        print(f"    {name:<12} ms {ms}" + (f"   calls {received}" if any(calls[name]) else ""), flush=True)


def print_ratios(results: list[Result]) -> None:
    def row(what: str, ratio: float, least: float | None = None, most: float | None = None) -> None:
        target = f"at least {least}" if least else f"at most {most}" if most else ""
        missed = ": missed" if not (least or ratio) <= ratio <= (most or ratio) else ""
        print(f"| {what} | {ratio:.2f} | {target}{missed} |")

    print("\n| | ratio | target |\n|---|---:|---|")
    for case, label, value, targets in GROWTH:
        if len(found := series(results, case)) > 1:
            first, last = found[0], found[-1]
            least = targets.get(last.nodes) if first.nodes == 1 else None
            row(f"{label}, {METHODS[value]}, {last.nodes} over {first.nodes}", value(last) / value(first), least)
    for case, load in ("searches, one client", "one client"), ("searches", "saturated"):
        if len(found := series(results, case)) > 1:
            what = f"CPU time of the proxy, {load}, {found[-1].nodes} over {found[0].nodes}"
            row(what, found[-1].proxy_ms() / found[0].proxy_ms(), most=1.1)
    for case, other, label, most in COSTS:
        if (found := series(results, case)) and (base := series(results, other)):
            row(f"CPU time of {label}", found[0].total_ms() / base[0].total_ms(), most=most)


def plot(results: list[Result], out: Path) -> None:
    """Draws the gain by the number of nodes, and where the time of a search goes."""
    figure = Figure(figsize=(14, 4.5), layout="constrained")
    *panels, costs = figure.subplots(1, 3)
    counts = sorted({result.nodes for case, *_ in GROWTH for result in series(results, case)})
    labels = list(dict.fromkeys(label for _, label, *_ in GROWTH))
    for axes, (method, title) in zip(panels, METHODS.items(), strict=True):
        axes.plot(counts, counts, ":", color="grey", label="linear")
        for case, label, value, _ in GROWTH:
            if value is method and (found := series(results, case)):
                gains = [found[0].nodes * value(it) / value(found[0]) for it in found]
                axes.plot([it.nodes for it in found], gains, "o-", label=label, color=f"C{labels.index(label)}")
        axes.set(title=f"Throughput {title}", xticks=counts, ylim=(0, None))
        axes.set(xlabel="query-nodes, stream-nodes or workers", ylabel="times that of one node")
        axes.legend(frameon=False)

    bars = {case: it for case in ("standalone", "combined") for it in series(results, f"{case}, one client")}
    bars |= {f"{it.nodes} x": it for it in series(results, "searches, one client")}
    bottoms = [0.0] * len(bars)
    for name in dict.fromkeys(role(process) for it in bars.values() for process in it.cpu_ms):
        heights = [max(0, sum(by_role(it.cpu_ms).get(name, []))) for it in bars.values()]
        costs.bar(list(bars), heights, bottom=bottoms, label="all roles" if name == "all" else name)
        costs.legend(frameon=False, loc="upper left", bbox_to_anchor=(1, 1))
        bottoms = [bottom + height for bottom, height in zip(bottoms, heights, strict=True)]
    costs.set(title="CPU time of a search, one client", ylabel="ms", xlabel="layout, or replicas of separate roles")
    costs.set_ylim(0, 1.05 * max(bottoms, default=1))
    costs.tick_params("x", labelrotation=30)
    for kind in "svg", "png":
        figure.savefig(out / f"scale-out.{kind}")
    print(f"\nresults.json and scale-out.svg are in {out}")
