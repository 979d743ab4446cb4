"""What is measured."""

from __future__ import annotations

import argparse
import json
import subprocess
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import asdict, dataclass, field, replace

import numpy as np
import traffic
from deployment import Deployment, Usage, deployment
from pymilvus import MilvusClient
from server import wait_until
from summary import Result, print_result
from traffic import NAME, Calls

#: Seconds of searches after which a proxy uses new replicas.
WARM_UP = 4
#: Seconds after which nothing is left of the work that a call has caused.
SETTLE = 12
#: The most that the timers of an idle process use.
IDLE_CORES = 0.04
INSERTS_A_SECOND = 200
#: The first search after each insert asks the stream-nodes. So as many searches as inserts belong to the background, and
#: this many more are measured. On a saturated machine the background would share batches, and become cheaper.
MORE_SEARCHES_A_SECOND = 300
#: Not the proxy: any number of those can be added.
SEARCH_ROLES = ("query-node", "stream-node", "log-node")


@dataclass
class Bench:
    """One run."""

    options: argparse.Namespace
    rows: np.ndarray
    queries: np.ndarray
    results: list[Result] = field(default_factory=list)

    def record(self, result: Result) -> None:
        print_result(result)
        self.results.append(result)
        (self.options.out / "results.json").write_text(json.dumps([asdict(it) for it in self.results], indent=1))

    def fill(self, client: MilvusClient, rows: int | None = None) -> None:
        traffic.create(client, self.rows.shape[1])
        traffic.insert(client, self.rows[:rows])
        traffic.flush_and_index(client)

    def warm_up(self, under: Deployment, seconds: float = WARM_UP) -> None:
        traffic.send(under.ports, seconds, traffic.searches(self.queries, self.options.clients))
        # Live recall goes on with its samples after the searches, which would count as background.
        wait_until("all nodes are idle", lambda: is_idle(under), traffic.PATIENCE)

    def background(self, under: Deployment, *beside: Calls) -> dict[str, Usage]:
        """What each process uses in a second with only these calls."""
        with under.usage() as used:
            _, took = traffic.send(under.ports, self.options.seconds, *beside)
        return {name: Usage(it.seconds / took, it.calls / took) for name, it in used.items()}

    def measure(self, case: str, nodes: int, under: Deployment, rest: dict[str, Usage], *calls: Calls) -> None:
        """Records what the first kind of calls costs on top of the background `rest`."""
        with under.usage() as used:
            sent, took = traffic.send(under.ports, self.options.seconds, *calls)
        if any(count < 0.9 * kind.rate * self.options.seconds for count, kind in zip(sent, calls, strict=True)):
            # The background is another one then, so the result must stay out of the ratios.
            case += ", which fell behind"
        result = Result(case, nodes, sent[0] / took)
        for count, kind in zip(sent[1:], calls[1:], strict=True):
            if kind.method == calls[0].method:
                result.in_background += count / took
            else:
                result.beside += count / took
        for name, it in used.items():
            result.cpu_ms[name] = (it.seconds - rest[name].seconds * took) * 1e3 / sent[0]
            result.calls[name] = (it.calls - rest[name].calls * took) / sent[0]
            result.background[name] = rest[name].seconds
        costs = result.cpu_ms.values()
        if sum(costs) < 0.75 * sum(ms for ms in costs if ms > 0):
            # Negative times show that the background became cheaper, so this stays out of the ratios too.
            result.case += ", on too few cores"
        self.record(result)


def is_idle(under: Deployment) -> bool:
    """Whether no process but etcd uses more than `IDLE_CORES` during the next seconds."""
    with under.usage() as used:
        time.sleep(2)
    return all(it.seconds / 2 <= IDLE_CORES for name, it in used.items() if name != "etcd")


def replicas(bench: Bench) -> None:
    """Searches of a cluster with separate roles, as query-nodes with a replica each are added."""
    options = bench.options
    with deployment(options.bin, options.out) as under:
        under.start_separate()
        with closing(MilvusClient(under.entry.uri)) as client:
            bench.fill(client)
            for nodes in options.nodes:
                under.grow("query-node", nodes)
                under.cluster.start_missing()
                client.load_collection(NAME, replica_number=nodes)
                bench.warm_up(under)
                idle = bench.background(under)
                if "searches" in options.cases:
                    bench.measure("searches, one client", nodes, under, idle, traffic.searches(bench.queries, 1))
                for case in (case for case in ("searches", "strong") if case in options.cases):
                    calls = traffic.searches(bench.queries, options.clients, strong=case == "strong")
                    bench.measure(case, nodes, under, idle, calls)
                    if options.quota:
                        with under.quotas(options.quota, SEARCH_ROLES):
                            bench.measure(f"{case}, quotas", nodes, under, idle, calls)
                if "fresh" in options.cases:
                    with_fresh_rows(bench, under, client, nodes, idle)


def with_fresh_rows(bench: Bench, under: Deployment, client: MilvusClient, nodes: int, idle: dict[str, Usage]) -> None:
    """Searches with a twentieth more rows, in a partition that is dropped so that the next cluster has the same."""
    calls = traffic.searches(bench.queries, bench.options.clients)
    client.create_partition(NAME, "fresh")
    traffic.insert(client, -bench.rows[::20], "fresh")
    bench.warm_up(under, WARM_UP / 2)
    bench.measure("unflushed", nodes, under, idle, calls)
    writes = traffic.inserts(-bench.queries, 32, INSERTS_A_SECOND, "fresh")
    first, more = (replace(calls, rate=rate) for rate in (INSERTS_A_SECOND, MORE_SEARCHES_A_SECOND))
    bench.measure("beside inserts", nodes, under, bench.background(under, writes, first), more, writes, first)
    client.release_partitions(NAME, ["fresh"])
    client.drop_partition(NAME, "fresh")
    traffic.flush_and_index(client)


def overhead(bench: Bench) -> None:
    """Searches and inserts of a standalone server, and of three nodes with all roles."""
    for case, nodes, start in (
        ("standalone", 1, Deployment.start_standalone),
        ("combined", 3, Deployment.start_combined),
    ):
        with deployment(bench.options.bin, bench.options.out) as under:
            start(under)
            with closing(MilvusClient(under.entry.uri)) as client:
                bench.fill(client)
                client.load_collection(NAME, replica_number=nodes)
            bench.warm_up(under)
            idle = bench.background(under)
            bench.measure(f"{case}, one client", nodes, under, idle, traffic.searches(bench.queries, 1))
            bench.measure(case, nodes, under, idle, traffic.searches(bench.queries, bench.options.clients))
            bench.measure(f"{case}, inserts, one client", nodes, under, idle, traffic.inserts(bench.queries, 1))


def idle(bench: Bench) -> None:
    """A second of a cluster with a loaded collection that nobody calls any more."""
    for case, binary in ("idle", bench.options.bin), ("idle, baseline", bench.options.baseline):
        if binary is None:
            continue
        with deployment(binary, bench.options.out) as under:
            under.start_separate()
            with closing(MilvusClient(under.entry.uri)) as client:
                bench.fill(client, 100)
                client.search(NAME, bench.queries[:1])
            time.sleep(SETTLE)
            # As long again, to cover the slowest of the frequent timers.
            with under.usage() as used:
                time.sleep(SETTLE)
            bench.record(per_unit(Result(case, 1, 1), used, SETTLE))


def inserts(bench: Bench) -> None:
    """Inserts of one row into a collection with a shard on each channel, as stream-nodes are added."""
    options, channels = bench.options, max(bench.options.nodes)
    for nodes in options.nodes:
        with deployment(options.bin, options.out, channels) as under:
            under.start_separate(stream_nodes=nodes)

            def is_balanced() -> bool:
                owners = [under.cluster.owner(channel) for channel in range(channels)]
                owned = [owners.count(node) for node in under.cluster.with_role("stream-node")]
                return max(owned) - min(owned) <= 1

            # Few channels do not spread evenly by themselves.
            rebalance = [options.bin, "ctl", "rebalance", "--server", under.entry.uri]
            subprocess.run(rebalance, check=True, stdout=subprocess.DEVNULL)
            wait_until("the channels are spread", is_balanced, 120)
            with closing(MilvusClient(under.entry.uri)) as client:
                traffic.create(client, bench.rows.shape[1], channels)
            one, many = (traffic.inserts(bench.queries, clients) for clients in (1, options.clients))
            traffic.send(under.ports, 1, one)
            rest = bench.background(under)
            bench.measure("inserts, one client", nodes, under, rest, one)
            bench.measure("inserts", nodes, under, rest, many)
            if options.quota:
                with under.quotas(options.quota, ["stream-node"]):
                    bench.measure("inserts, quotas", nodes, under, rest, many)


def imports(bench: Bench) -> None:
    """One import, until its rows are indexed, as workers are added."""
    options, rows = bench.options, bench.rows[: bench.options.import_rows]
    for workers in options.workers:
        with deployment(options.bin, options.out) as under:
            files = traffic.write_files(under.imports, rows, max(options.workers))
            under.start_separate(workers=workers)
            with closing(MilvusClient(under.entry.uri)) as client:
                traffic.create(client, rows.shape[1])
                with under.usage() as used, under.quotas(4 * options.quota, ["worker", "coordinator", *SEARCH_ROLES]):
                    began = time.monotonic()
                    traffic.import_files(under.entry.uri, files)
                    traffic.flush_and_index(client)
                    took = time.monotonic() - began
                found = client.query(NAME, output_fields=["count(*)"], consistency_level="Strong")[0]["count(*)"]
                if found != len(rows):
                    raise RuntimeError(f"{found} of {len(rows)} rows were imported")
            case = "imports, quotas" if options.quota else "imports"
            bench.record(per_unit(Result(case, workers, len(rows) / took), used, len(rows)))


def per_unit(result: Result, used: dict[str, Usage], units: int) -> Result:
    result.cpu_ms = {name: it.seconds * 1e3 / units for name, it in used.items()}
    result.calls = {name: it.calls / units for name, it in used.items()}
    return result


CASES: dict[str, Callable[[Bench], None]] = {
    "searches": replicas,
    "strong": replicas,
    "fresh": replicas,
    "overhead": overhead,
    "idle": idle,
    "inserts": inserts,
    "imports": imports,
}
