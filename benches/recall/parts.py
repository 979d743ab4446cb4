"""The parts of the benchmark. Each measures one set, and adds to its results."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import Callable
from typing import TypeVar

import numpy as np
from peers import PEERS
from searches import TURN, Application, Params, Point, Searcher, fresh, in_turns
from stored import Stored
from workloads import FILTERS, KINDS, OWN, Workload

T = TypeVar("T")

DEFAULT_TARGET = 0.98
#: The plot has these targets besides those of `--targets`.
PLOTTED_TARGETS = (0.9, 0.99)
#: Fixed efforts are doubled until they reach this recall.
SWEPT_RECALL = 0.992
#: So many queries precede those that are timed, and so many follow a change before its recall is checked.
WARM_UP, RECOVERY = 2_000, 1_000
#: A target is timed over this many queries, and the time after a restart over this many.
TIMED, RESTARTED = 5_000, 3_000
#: The recall of so many queries in a row may be `DIP` below the target, and that of many `TOLERANCE`.
WINDOW, DIP, TOLERANCE = 200, 0.02, 0.01
#: A minority sends one query for so many of the majority's.
MAJORITY = 32
#: After a restart, a server may spend so many CPU seconds for each row on reaching its full speed.
RESTART_SECONDS_PER_ROW = 10e-6
BEST_FIXED, BEST_PEER, TENTH = "the best fixed effort", "the best peer", "a tenth of the rows"
ALLOWED = "ten CPU seconds for a million rows"
#: A search should cost at most so many times as much as each of these.
GOALS = {BEST_FIXED: 1.5, BEST_PEER: 1.0, TENTH: 2.5, ALLOWED: 1.0}

#: Holdfast's series in the plot.
TARGETS, FIXED = "recall targets", "fixed efforts"


@dataclasses.dataclass(frozen=True)
class Ratio:
    """The cost of a search over that of another. `value` is `None` if the other does not reach the target."""

    what: str
    value: float | None
    most: float | None
    #: The name of the other, if `what` does not say which it is.
    other: str = ""


@dataclasses.dataclass(frozen=True)
class Check:
    """A recall, and the least that it may be."""

    what: str
    recall: float
    least: float

    @property
    def holds(self) -> bool:
        return self.recall >= self.least - 1e-9


@dataclasses.dataclass
class Results:
    """All that was measured on one set."""

    title: str
    #: The server's CPU time from its start until all rows had their index.
    load_cpu_seconds: float
    #: The CPU time for the fewer and denser graphs that followed the first searches.
    refinement_cpu_seconds: float
    #: The points of the plot, by series.
    series: dict[str, list[Point]] = dataclasses.field(default_factory=dict)
    #: A search of a tenth of the rows, and one of all.
    sizes: list[Point] = dataclasses.field(default_factory=list)
    ratios: list[Ratio] = dataclasses.field(default_factory=list)
    checks: list[Check] = dataclasses.field(default_factory=list)


def cost(stored: Stored, results: Results) -> None:
    """CPU time and recall of targets, fixed efforts and peers."""
    options, own = stored.options, stored.workload(OWN)
    numbers = np.arange(len(own.queries))
    results.series = {TARGETS: []}
    with fresh(stored) as application:
        efforts = _sweep(application, stored)
        timed = _curve([(_label(e), application.searcher(own, e), recall) for e, recall in efforts], own, TURN)
        results.series[FIXED] = [application.explain(own, e[0], point) for e, point in zip(efforts, timed, strict=True)]

    peers = [PEERS[name](stored) for name in options.peers]
    for peer in peers:
        settings = [(str(setting), peer.searcher(setting), recall) for setting, recall in peer.settings]
        results.series[peer.name] = _curve(settings, own, TURN)

    for target in sorted({*options.targets, *PLOTTED_TARGETS}):
        params, name = _params(target), _name(target)
        with fresh(stored) as application:
            _check_start(results, f"{name}, own queries", _warm_up(application, stored, OWN, target), target)
            rivals: dict[str, list[Searcher]] = {}
            if target in options.targets:
                # Live recall takes more samples of the first searches with fixed efforts. Those are not timed.
                application.searcher(own, efforts[0][0])(own.stream(WARM_UP))
                rivals[BEST_FIXED] = [application.searcher(own, effort) for effort in _around(efforts, target)]
                reached = float(application.searcher(own, params)(numbers)[0].mean())
                for peer in peers:
                    rivals[peer.name] = [peer.searcher(setting) for setting in _around(peer.settings, reached)]
            searchers = {f"{rival}:{n}": search for rival, pair in rivals.items() for n, search in enumerate(pair)}
            point, *others = in_turns({name: application.searcher(own, params)} | searchers, own.stream(TIMED, seed=1))
            results.series[TARGETS].append(application.explain(own, params, point))
        results.checks.append(Check(f"{name}, own queries: while timed", point.recall, target - TOLERANCE))
        ratios = {}
        for rival in rivals:
            around = [other for other in others if other.label.startswith(f"{rival}:")]
            ms = _ms_at(around, target if rival == BEST_FIXED else point.recall)
            ratios[rival] = ms and point.mean_ms / ms
            results.ratios.append(Ratio(f"{name} over {rival}", ratios[rival], GOALS.get(rival)))
        if over_peers := [(ratio, rival) for rival, ratio in ratios.items() if ratio and rival != BEST_FIXED]:
            ratio, best = max(over_peers)
            results.ratios.append(Ratio(f"{name} over {BEST_PEER}", ratio, GOALS[BEST_PEER], best))


def start(stored: Stored, results: Results) -> None:
    """Recall from the first query on, with each filter and with the hardest kind of queries."""
    target = stored.options.targets[0]
    for name in (*FILTERS, _extremes(stored)[1]):
        with fresh(stored) as application:
            _check_start(results, f"{_name(target)}, {name}", _warm_up(application, stored, name, target), target)


def change(stored: Stored, results: Results) -> None:
    """Recall when the queries change from the easiest kind to the hardest."""
    easiest, hardest = _extremes(stored)
    hard = stored.workload(hardest)
    for target in stored.options.targets:
        with fresh(stored) as application:
            before = _warm_up(application, stored, easiest, target)
            after = application.recalls(hard, hard.stream(2 * RECOVERY), _params(target))
        what = f"{_name(target)}, from {easiest} to {hardest}"
        results.checks += [
            Check(f"{what}: the worst {WINDOW}", _worst_window(np.concatenate([before, after])), target - DIP),
            Check(f"{what}: after {RECOVERY:,}", float(after[RECOVERY:].mean()), target - TOLERANCE),
        ]


def applications(stored: Stored, results: Results) -> None:
    """Recall of 3 % of the queries on a shared connection: beside one repeated query, and beside easier ones."""
    easy, hard = map(stored.workload, _extremes(stored))
    target, turns = stored.options.targets[0], MAJORITY * RECOVERY
    mixes = {
        "one repeated query": (np.zeros(WARM_UP + turns, int), stored.workload(OWN)),
        easy.name: (easy.stream(WARM_UP + turns), hard),
    }
    for majority, (numbers, minority) in mixes.items():
        recalls = []
        with fresh(stored) as application:
            application.recalls(easy, numbers[:WARM_UP], _params(target))
            for others, own in zip(numbers[WARM_UP:].reshape(-1, MAJORITY), minority.stream(RECOVERY), strict=True):
                application.call(easy, others, _params(target))
                recalls.append(application.recalls(minority, np.array([own]), _params(target))[0])
        what = f"{_name(target)}, {minority.name} beside {majority}"
        results.checks += [
            Check(f"{what}: the worst {WINDOW}", _worst_window(np.array(recalls)), target - DIP),
            Check(f"{what}: all", float(np.mean(recalls)), target - TOLERANCE),
        ]


def restart(stored: Stored, results: Results) -> None:
    """How much more the first searches after a restart cost than later ones."""
    own, target = stored.workload(OWN), stored.options.targets[0]
    with fresh(stored) as application:
        _warm_up(application, stored, OWN, target)
        application.searcher(own, _params(target))(own.stream(TIMED))
        application.server.restart()
        with contextlib.closing(Application(application.server, stored.options.batch)) as restarted:
            search = {"": restarted.searcher(own, _params(target))}
            first, _, later = (in_turns(search, own.stream(RESTARTED, seed))[0] for seed in range(3))
    what = f"{_name(target)}, the first {RESTARTED:,} searches after a restart"
    extra_seconds = RESTARTED * (first.mean_ms - later.mean_ms) / 1e3
    allowed = RESTART_SECONDS_PER_ROW * len(stored.vectors.rows)
    results.ratios.append(Ratio(f"the extra cost of {what} over {ALLOWED}", extra_seconds / allowed, GOALS[ALLOWED]))
    results.checks.append(Check(what, first.recall, target - TOLERANCE))


def growth(stored: Stored, results: Results) -> None:
    """The cost of a search over its cost with the first tenth of the rows."""
    vectors, target = stored.vectors, stored.options.targets[0]
    tenth = Stored(dataclasses.replace(vectors, rows=vectors.rows[: len(vectors.rows) // 10]), stored.options)
    params, sizes = _params(target), {TENTH: tenth, "all rows": stored}
    for size in sizes.values():
        size.load()
    with contextlib.ExitStack() as stack:
        running = {name: stack.enter_context(fresh(size)) for name, size in sizes.items()}
        for name, size in sizes.items():
            _warm_up(running[name], size, OWN, target)
        searchers = {name: running[name].searcher(size.workload(OWN), params) for name, size in sizes.items()}
        timed = in_turns(searchers, stored.workload(OWN).stream(TIMED, seed=1))
        small, large = (running[p.label].explain(sizes[p.label].workload(OWN), params, p) for p in timed)
    assert small.distances and large.distances
    results.sizes = [small, large]
    what = f"{_name(target)} over {len(tenth.vectors.rows):,} rows"
    results.ratios.append(Ratio(what, large.mean_ms / small.mean_ms, GOALS[TENTH]))
    results.ratios.append(Ratio(f"{what}, in distances", large.distances / small.distances, None))
    results.checks += [Check(f"{_name(target)}, {p.label}", p.recall, target - TOLERANCE) for p in (small, large)]


def load(stored: Stored, results: Results) -> None:
    """Only fills --keep, with the indexed rows, the exact answers and the peers."""
    stored.load()
    for name in (*KINDS, *FILTERS):
        stored.workload(name)
    for name in stored.options.peers:
        PEERS[name](stored)


PARTS: dict[str, Callable[[Stored, Results], None]] = {
    part.__name__: part for part in (cost, start, change, applications, restart, growth, load)
}


def _params(target: float) -> Params:
    return {} if target == DEFAULT_TARGET else {"recall": target}


def _name(target: float) -> str:
    return "default" if target == DEFAULT_TARGET else str(target)


def _label(params: Params) -> str:
    return ", ".join(f"{key} {value:,}" for key, value in params.items())


def _efforts(stored: Stored) -> list[Params]:
    """Fixed efforts, each twice the one before, up to one that searches all rows."""
    key, least = ("nprobe", 1) if stored.load()["served_by"].startswith("IVF") else ("ef", stored.options.limit)
    return [{key: least << doublings} for doublings in range((len(stored.vectors.rows) // least).bit_length())]


def _sweep(application: Application, stored: Stored) -> list[tuple[Params, float]]:
    """Fixed efforts with their recalls, up to the first that is above all targets."""
    own, efforts = stored.workload(OWN), []
    for params in _efforts(stored):
        (point,) = in_turns({"": application.searcher(own, params)}, np.arange(len(own.queries)))
        efforts.append((params, point.recall))
        if point.recall >= max(SWEPT_RECALL, *stored.options.targets):
            break
    return efforts


def _curve(settings: list[tuple[str, Searcher, float]], workload: Workload, turn: int) -> list[Point]:
    """Times searchers whose labels and recalls are known. That takes fewer queries than their recalls did."""
    timed = in_turns({label: search for label, search, _ in settings}, workload.stream(3 * turn), turn)
    return [dataclasses.replace(point, recall=recall) for point, (*_, recall) in zip(timed, settings, strict=True)]


def _warm_up(application: Application, stored: Stored, name: str, target: float) -> np.ndarray:
    """Sends the first queries of a server, and returns their recalls."""
    workload = stored.workload(name)
    return application.recalls(workload, workload.stream(WARM_UP), _params(target))


def _check_start(results: Results, what: str, recalls: np.ndarray, target: float) -> None:
    """Checks the first queries, and the later ones in two halves. Short windows would fail by chance."""
    results.checks.append(Check(f"{what}: the first {WINDOW}", float(recalls[:WINDOW].mean()), target - TOLERANCE))
    worse = min(half.mean() for half in np.array_split(recalls[WINDOW:], 2))
    results.checks.append(Check(f"{what}: the worse half of the next", float(worse), target - TOLERANCE))


def _worst_window(recalls: np.ndarray) -> float:
    """The lowest mean recall of `WINDOW` queries in a row."""
    return float(np.convolve(recalls, np.ones(WINDOW) / WINDOW, "valid").min())


@functools.lru_cache(maxsize=1)
def _extremes(stored: Stored) -> tuple[str, str]:
    """The kinds of queries that have the highest and the lowest recall with a small fixed effort."""
    with fresh(stored) as application:
        searchers = {kind: application.searcher(stored.workload(kind), _efforts(stored)[1]) for kind in KINDS}
        points = sorted(in_turns(searchers, stored.workload(OWN).stream(3 * TURN)), key=lambda point: point.recall)
    return points[-1].label, points[0].label


def _around(settings: list[tuple[T, float]], target: float) -> list[T]:
    """Of settings with their recalls, the first that reaches the target and the one before it, if there are any."""
    for position, (_, recall) in enumerate(settings):
        if recall >= target:
            return [setting for setting, _ in settings[max(position - 1, 0) : position + 1]]
    return []


def _ms_at(points: list[Point], target: float) -> float | None:
    """The time at the target, between the points around it. Time and misses are interpolated by their logarithms."""
    if not points:
        return None
    nines = -np.log(1.0001 - np.array([target, *(point.recall for point in points)]))
    ms = np.exp(np.interp(nines[0], nines[1:], np.log([point.ms for point in points])))
    # The higher effort is the cheaper one if it scans.
    return min(float(ms), points[-1].ms)
