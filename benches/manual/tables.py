"""The text that stands between a pair of marks in the manual. Each function is named like its mark."""

from __future__ import annotations

import math
import statistics
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from run import Run

#: The engines by the names of `benches/servers`: first the servers, then the libraries.
SERVERS = {"holdfast": "Holdfast", "redis": "Redis", "pgvector": "pgvector", "milvus": "Milvus"}
ENGINES = SERVERS | {"qdrant": "Qdrant Edge", "zvec": "zvec", "faiss": "Faiss"}
SEARCHES = {
    "single": "one query a call",
    "fields": "with two fields",
    "limit-100": "100 hits",
    "batch": "100 queries a call",
    "filter-10": "10 % pass a filter",
    "filter-1": "1 % pass",
}
CONNECTORS = {
    "holdfast-quick": "pymilvus",
    "holdfast-langchain": "LangChain",
    "holdfast-llamaindex": "LlamaIndex",
    "holdfast-openwebui": "Open WebUI",
    "pgvector": "pgvector",
}
CALLS = {
    "search": "search",
    "search one user": "search one user (0.5 % pass)",
    "search recent days": "search recent days (10 %)",
    "search one file": "search one file (20 rows)",
    "fetch a file": "fetch a file",
    "delete a file": "delete a file",
}
#: An example of each kind of filter in `benches/limits/filters.py`.
FILTERS = {
    "one of 50 texts": "`uuid in` 50 texts",
    "either of two conditions": "`user == … or price < …`",
    "a list has one of 20 values": "`array_contains_any` with 20 values",
    "a product": "`price * 1.2 < …`",
    "two fields": "`price * pages < …`",
    "a remainder": "`id % 200 == …`",
    "the end of a path": '`path like "%/7.pdf"`',
    "a rare word in a passage": '`text like "%word%"`',
    "the same, ignoring case": '`text =~ "(?i)word"`',
}

BLOCKS: dict[str, Callable[[Run], str]] = {}


def block(function: Callable[[Run], str]) -> Callable[[Run], str]:
    """Registers a block under the name of its function."""
    BLOCKS[function.__name__] = function
    return function


def number(value: float) -> str:
    """Two significant digits, which is all that repeated runs agree on."""
    if not value:
        return "0"
    decimals = 1 - math.floor(math.log10(abs(float(f"{value:.2g}"))))
    return f"{round(value, decimals):,.{max(decimals, 0)}f}"


def table(head: Sequence[str], rows: Iterable[Sequence[str | float | None]]) -> str:
    """A Markdown table whose columns are aligned to the right, except the first."""

    def line(cells: Sequence[str | float | None]) -> str:
        texts = ("" if it is None else it if isinstance(it, str) else number(it) for it in cells)
        return f"| {' | '.join(texts)} |"

    return "\n".join([line(head), "|---|" + "---:|" * (len(head) - 1), *map(line, rows)])


@block
def setup(run: Run) -> str:
    return f"All figures are for one release build, `{run.version}`, on one machine with {run.machine}."


@block
def headlines(run: Run) -> str:
    results = run.figures("engines")
    cases = results["cases"]

    def row(title: str, by_server: dict[str, Any], figure: str, best_of: Callable[..., Any] = min) -> list[Any]:
        values = {label: by_server[name][figure] for name, label in SERVERS.items() if name in by_server}
        own = values.pop("Holdfast")
        best = best_of(values, key=values.__getitem__)
        return [title, own, f"{number(values[best])} ({best})"]

    rows = [
        row("searches a second, with 16 clients on the same cores", cases["throughput"], "queries_per_second", max),
        row("one Python client's wait for a search, ms", cases["single"], "elapsed_ms"),
        row("CPU time for that search, ms", cases["single"], "cpu_ms"),
        row("for one of 100 queries in a call", cases["batch"], "cpu_ms"),
        row("for a search whose filter passes 1 % of the rows", cases["filter-1"], "cpu_ms"),
        row("CPU time to insert and index the rows, s", results["servers"], "build_cpu_seconds"),
    ]
    return table(["", "Holdfast", "the best other server"], rows)


@block
def row_bytes(run: Run) -> str:
    found = run.figures("bytes")
    kinds = ("texts and metadata", "vectors and terms", "indexes")
    full, half = (sum(found[f"{kind}, {bits} bits"] for kind in kinds) / found["rows"] for bits in (32, 16))
    return (
        f"A passage of 1,000 characters takes {number(full)} bytes with its embedding, its metadata and the indexes for "
        f"vectors and keywords, or {number(half)} if the embedding is stored in 16 bits. "
        f"As Parquet, without indexes, it takes {number(found['Parquet'] / found['rows'])}."
    )


@block
def engines(run: Run) -> str:
    results = run.figures("engines")

    def row(title: str, case: str, figure: str) -> list[Any]:
        return [title, *(results["cases"][case].get(name, {}).get(figure) for name in ENGINES)]

    costs = [row(title, case, "cpu_ms") for case, title in SEARCHES.items()]
    others = [
        row("the client's wait for one query, ms", "single", "elapsed_ms"),
        row("searches a second with 16 clients", "throughput", "queries_per_second"),
        ["CPU time to insert and index, s", *(results["servers"][name]["build_cpu_seconds"] for name in ENGINES)],
    ]
    versions = "; ".join(
        it["version"].removesuffix(" (library)") for it in results["servers"].values() if it["is_peer"]
    )
    head = list(ENGINES.values())
    tables = table(["CPU time for a query, ms", *head], costs), table(["", *head], others)
    return "\n\n".join([*tables, f"The versions and codes of the other engines are: {versions}."])


@block
def applications(run: Run) -> str:
    cases = run.figures("applications")["cases"]
    rows = (
        [title, *(statistics.median(turn["cpu"] for turn in cases[case][name]) for name in CONNECTORS)]
        for case, title in CALLS.items()
    )
    return table(["CPU time for a call, ms", *CONNECTORS.values()], rows)


@block
def filters(run: Run) -> str:
    found = run.figures("filters")
    rows = (
        [example, f"{number(100 * found[f'share: {kind}'])} %", found[f"dynamic: {kind}"], found[f"declared: {kind}"]]
        for kind, example in FILTERS.items()
    )
    return table(["CPU time over that of a plain search", "rows that pass", "dynamic keys", "declared fields"], rows)


@block
def recall(run: Run) -> str:
    def row(results: dict[str, Any], label: str) -> list[Any]:
        (point,) = (it for it in results["series"]["recall targets"] if it["label"] == label)
        (ratio,) = (it for it in results["ratios"] if it["what"] == f"{label} over the best peer")
        return [f"{point['recall']:.3f}", point["mean_ms"], f"{number(ratio['value'])} ({ratio['other']})"]

    head = [
        "set",
        "default target, 0.98: recall",
        "CPU ms",
        "over the best peer",
        "target 0.95: recall",
        "CPU ms",
        "over the best peer",
    ]
    return table(head, ([it["title"], *row(it, "default"), *row(it, "0.95")] for it in run.figures("recall")))


@block
def growth(run: Run) -> str:
    (results,) = run.figures("growth")
    small, large = results["sizes"]
    rows = [
        ["CPU time for a query, ms", small["mean_ms"], large["mean_ms"]],
        ["distances that it computes", small["distances"], large["distances"]],
        ["recall", f"{small['recall']:.3f}", f"{large['recall']:.3f}"],
    ]
    return table(["SIFT descriptors", "100,000", "1,000,000"], rows)


@block
def loads(run: Run) -> str:
    sets = run.figures("recall") + run.figures("growth")
    rows = ([it["title"], it["load_cpu_seconds"], it["refinement_cpu_seconds"]] for it in sets)
    return table(["CPU time, s", "the load", "denser graphs"], rows)


@block
def inserts(run: Run) -> str:
    found = run.figures("inserts")
    rows = [["pymilvus", found["pymilvus, rows/s"]], ["`holdfast.insert`", found["holdfast.insert, rows/s"]]]
    return table(["one Python program that calls", "rows a second"], rows)


@block
def stored_bytes(run: Run) -> str:
    found = run.figures("bytes")
    kinds = {
        "texts and metadata": "texts and metadata",
        "vectors and terms": "vectors and BM25's terms",
        "indexes": "indexes",
        "archive": "the archive",
    }
    rows: list[list[Any]] = [
        [label, *(f"{found[f'{kind}, {bits} bits'] / found['rows']:,.0f}" for bits in (32, 16))]
        for kind, label in kinds.items()
    ]
    for kind, label in {"backup": "a backup", "bucket": "the bucket after the load"}.items():
        rows.append(
            [f"{label}, over Parquet", *(found[f"{kind}, {bits} bits"] / found["Parquet"] for bits in (32, 16))]
        )
    parquet = f"The same rows take {found['Parquet'] / found['rows']:,.0f} bytes each as Parquet with Zstandard."
    return table(["bytes for each row", "vectors of 32 bits", "of 16 bits"], rows) + f"\n\n{parquet}"


@block
def tenants(run: Run) -> str:
    points = run.figures("tenants")
    labels = {
        "CPU time of a warm search, ms": "search, ms",
        "requests of a cold search, if its segment is open": "segments open, requests",
        "MB that it fetches": "segments open, MB",
        "requests of the first search after a start": "first search, requests",
        "MB that this one fetches": "first search, MB",
        "the server's anonymous memory, MB": "anonymous memory, MB",
    }
    rows = ([title, *(point[key] for point in points)] for title, key in labels.items())
    return table(["namespaces", *(f"{point['tenants']:,}" for point in points)], rows)


@block
def neighbour(run: Run) -> str:
    found = run.figures("neighbour")
    keys = ("quiet alone, p99 ms", "quiet shared, p99 ms", "busy alone, searches/s", "busy shared, searches/s")
    head = [
        "the busy database's searches",
        "p99 of the quiet one alone, ms",
        "together",
        "searches a second of the busy one alone",
        "together",
    ]
    return table(head, ([load, *(found[f"{load}: {key}"] for key in keys)] for load in ("short", "long")))


@block
def bucket(run: Run) -> str:
    found = run.figures("bucket")
    states = {"the first after a start, with an empty cache": "cold", "a query that was searched before": "warm"}
    keys = ("elapsed ms", "requests", "MB")
    rows = ([title, *(found[f"{state}, {key}"] for key in keys)] for title, state in states.items())
    return table(["a search", "elapsed ms", "requests", "MB fetched"], rows)


@block
def replicas(run: Run) -> str:
    found = {(it["case"], it["nodes"]): it for it in run.figures("replicas")}
    if any(case.endswith("on too few cores") for case, _ in found):
        raise SystemExit("Other work has disturbed the step replicas. Name it to measure it again, on an idle machine.")

    def row(nodes: int) -> list[Any]:
        cpu_ms = found["searches", nodes]["cpu_ms"]
        costs = (sum(ms for name, ms in cpu_ms.items() if name.startswith(role)) for role in ("proxy", "query-node"))
        return [str(nodes), found["searches, quotas", nodes]["per_second"], *costs]

    head = ["replicas", "searches a second", "CPU time of a search at the proxy, ms", "at the query-nodes"]
    return table(head, map(row, (1, 8)))


@block
def failover(run: Run) -> str:
    gaps = {it["name"]: it["figures"]["write_gap_ms"] for it in run.figures("failover")}
    killed = {
        "kill-primary": "a stream-node that owns channels",
        "kill-log-node": "a log-node",
        "kill-proxy": "a proxy",
    }
    rows = ([title, gaps[name]["p50"] / 1e3, gaps[name]["worst"] / 1e3] for name, title in killed.items())
    return table(["the process that is killed", "pause of writes: median, s", "longest"], rows)


@block
def disasters(run: Run) -> str:
    measured = {it["name"]: it["measured"] for it in run.figures("disasters")}

    def row(title: str, name: str) -> list[Any]:
        return [title, measured[name]["lost_span_ms"] / 1e3, measured[name]["reads_right_ms"] / 1e3]

    rows = [
        # This drill fails if a row is missing.
        ["etcd", "none", measured["etcd-lost"]["reads_right_ms"] / 1e3],
        row("etcd and all disks", "region-lost"),
        row("everything but the second bucket", "second-bucket"),
    ]
    return table(["what is lost", "writes that are lost (RPO), s", "until reads are right (RTO), s"], rows)


@block
def restores(run: Run) -> str:
    found = run.figures("restores")
    rows = [
        ["a branch", found["branch, s"]],
        ["a restore to a moment, until the first answer", found["restore, s"]],
        ["the same for a dropped collection", found["undrop, s"]],
    ]
    return table(["", "elapsed s"], rows)


@block
def sites(run: Run) -> str:
    found = run.figures("sites")
    labels = {
        "replication lag: median": "lag, median ms",
        "its p99": "lag, p99 ms",
        "a synchronous insert": "synchronous insert, ms",
        "the pause of writes in a switchover": "switchover, s",
        "from the command of a forced failover to the first write": "forced failover, s",
        "the writes that it leaves to [salvage](glossary.md#salvage)": "lost in a forced failover, s",
        "from the loss of the primary to the first write, with a witness": "automatic failover, s",
    }
    return table(["", "time"], ([title, f"{number(found[key])} {key.split()[-1]}"] for title, key in labels.items()))
