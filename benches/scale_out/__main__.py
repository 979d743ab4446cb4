"""Measures what more nodes buy: CPU time, internal calls and throughput of clusters on this machine.

    python benches/scale_out --bin target/release/holdfast --data FOLDER --baseline OLD_BINARY
    python benches/scale_out --bin target/release/holdfast --nodes 1 8 --seconds 3 searches overhead

It needs etcd. Quotas need the right to create cgroups below its own; `--quota 0` does without them.
The exit code is 1 if a call failed. A missed target is marked, and fails nothing.
"""

from __future__ import annotations

import argparse
import signal
import sys
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2]
sys.path += [str(PROJECT / folder) for folder in ("tests/e2e/support", "benches/servers", "benches")]

import sets  # noqa: E402 - found by the line above
from build_kind import require_release_build  # noqa: E402
from cases import CASES, Bench  # noqa: E402
from summary import plot, print_ratios  # noqa: E402


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    option = parser.add_argument
    option("cases", nargs="*", help=f"of {', '.join(CASES)}; by default all")
    option("--bin", type=Path, required=True)
    option("--baseline", type=Path, help="another binary, with which the idle cluster is compared")
    option("--data", type=Path, help=f"{sets.DATA_HELP}; by default synthetic vectors")
    option("--rows", type=int, default=80_000, help="rows that are searched")
    option("--import-rows", type=int, default=80_000, help="rows that are imported, at most --rows")
    option("--nodes", type=int, nargs="+", default=[1, 2, 4, 8], help="numbers of query-nodes, and of stream-nodes")
    option("--workers", type=int, nargs="+", default=[1, 2, 4], help="numbers of workers")
    option("--clients", type=int, default=64, help="calls in flight that saturate a cluster")
    option("--seconds", type=float, default=10, help="of each measurement")
    option("--quota", type=float, default=0.08, help="cores of a node under a quota; four times that for imports")
    option("--out", type=Path, default=PROJECT / "target" / "scale-out", help="for results, plot and logs")
    options = parser.parse_args()
    if unknown := set(options.cases) - set(CASES):
        parser.error(f"there is no case {', '.join(sorted(unknown))}")
    if min(*options.nodes, *options.workers, options.rows, options.import_rows, options.clients, options.seconds) <= 0:
        parser.error("numbers of nodes, rows, clients and seconds must be positive")
    if options.quota and options.quota < 0.05:
        parser.error("--quota is 0, or at least 0.05")
    for binary in filter(None, (options.bin, options.baseline)):
        require_release_build(binary)
    options.cases = options.cases or list(CASES)
    options.nodes, options.workers = sorted(set(options.nodes)), sorted(set(options.workers))
    # So that processes and cgroups are removed.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))

    rows, queries = sets.real(options.data, options.rows, 500) if options.data else sets.synthetic(options.rows, 500)
    options.out = options.out.resolve()
    options.out.mkdir(parents=True, exist_ok=True)
    bench = Bench(options, rows, queries)
    try:
        # Cases that share a cluster have one function.
        for run in dict.fromkeys(CASES[case] for case in options.cases):
            run(bench)
    finally:
        print_ratios(bench.results)
    plot(bench.results, options.out)


main()
