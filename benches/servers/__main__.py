"""Measures Holdfast beside other engines, in turns and at equal recall.

Servers: Redis, Milvus, and PostgreSQL with pgvector. Libraries: Qdrant Edge, zvec, Faiss, and NumPy for exact searches.

    python3 benches/servers --bin target/release/holdfast --data FOLDER [CASE...]
    python3 benches/servers --bin before=PATH --bin after=PATH --peers none single batch

The first run installs the peers below --work and has them index the rows; later runs with the same rows reuse that.
--data names a folder, a .npy file or a public set, as benches/sets.py describes them. All servers and clients run
in a network namespace that has only loopback. Tables, all figures as JSON, and a plot go to --out.

Cases: single, fields, batch, limit-100, filter-10, filter-1, exact, vectors, strong, ping, throughput, inserts.

With --applications it measures the filters and calls of real connectors instead, beside pgvector and Qdrant Edge.
"""

from __future__ import annotations

import argparse
import contextlib
import fcntl
import json
import os
import platform
import re
import signal
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/e2e/support"))

import install
import network
from build_kind import require_release_build

LIBRARIES = ("qdrant", "zvec", "faiss", "numpy")
PEERS = ("redis", "milvus", "pgvector", *LIBRARIES)
#: A library may be named with other codes than its first choice. Which index of Faiss wins depends on the case.
DEFAULT_PEERS = (*PEERS, "faiss:sq8")
APPLICATION_PEERS = ("pgvector", "qdrant")
BUSY_PEERS = ("qdrant", "zvec")
#: Idle threads of BLAS and OpenMP spin, which would count as the time of a library.
ONE_THREAD = {"OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"}


def binary(text: str) -> tuple[str, Path]:
    """PATH or NAME=PATH of a Holdfast binary."""
    name, _, path = text.rpartition("=")
    if not Path(path).is_file():
        raise argparse.ArgumentTypeError(f"{path} is not a file")
    if not re.fullmatch(r"[\w-]*", name) or name in PEERS:
        raise argparse.ArgumentTypeError(f"{name}: a name has letters, digits and dashes, and is not that of a peer")
    require_release_build(Path(path))
    return name or "holdfast", Path(path).resolve()


def peers(text: str) -> list[str]:
    """A list with commas, or `none`."""
    names = [] if text == "none" else text.split(",")
    if unknown := {name for name in names if name not in PEERS and name.partition(":")[0] not in LIBRARIES}:
        raise argparse.ArgumentTypeError(f"{', '.join(sorted(unknown))}: choose from {', '.join(PEERS)}, or none")
    return names


def positive(text: str) -> int:
    """A whole number above 0."""
    if int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text} is not above 0")
    return int(text)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python3 benches/servers", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("cases", nargs="*", metavar="CASE", help="only these cases")
    add("--bin", type=binary, action="append", default=[], metavar="[NAME=]PATH", help="Holdfast; may be repeated")
    add("--applications", action="store_true", help="measure the calls of a retrieval application instead")
    add("--busy", action="store_true", help="keep Holdfast busy with many connections, beside the libraries")
    add("--fast", action="store_true", help="also measure the first binary with the layout `fast`")
    add("--peers", type=peers, default=DEFAULT_PEERS, help=f"some of {','.join(DEFAULT_PEERS)} (all), or none")
    add("--redis", type=Path, metavar="PATH", help="the server of Redis 8 (from conda-forge)")
    add("--postgres", type=Path, metavar="FOLDER", help="the programs of a PostgreSQL with pgvector (from conda-forge)")
    add("--data", type=Path, metavar="SET", help="real vectors (100,000 synthetic ones)")
    add(
        "--hard",
        action="append",
        default=[],
        choices=("queries", "dimension", "filters"),
        help="queries that are means of rows, rows of a high intrinsic dimension, or tags that follow the vectors",
    )
    add("--rows", type=positive, help="only this many rows")
    add("--queries", type=positive, default=300, help="queries of a turn (300)")
    add("--recall", type=float, default=0.95, help="the recall that each server must reach (0.95)")
    add("--rounds", type=positive, default=5, help="turns of each server in each case (5)")
    add("--seconds", type=positive, default=2, help="the longest turn, and that of `throughput` and `inserts` (2)")
    add("--connections", type=positive, default=16, help="connections in `throughput` and with --busy (16)")
    add("--insert-rate", type=positive, default=200, help="rows per second in `inserts` (200)")
    add("--work", type=Path, default=Path(__file__).resolve().parents[2] / "target" / "servers", help="for all files")
    add("--out", type=Path, help="for the results (`results` below --work)")
    options = parser.parse_args()
    names = [name for name, _ in options.bin]
    if not names:
        parser.error("--bin is missing: name a Holdfast binary, such as target/release/holdfast")
    if len(set(names)) < len(names):
        parser.error("--bin: give each binary a name of its own, as in --bin before=PATH --bin after=PATH")
    if not 0 < options.recall <= 1:
        parser.error("--recall must be above 0, and at most 1")
    if options.data and "dimension" in options.hard:
        parser.error("--hard dimension makes its own vectors: leave out --data")
    if options.applications:
        if options.peers is DEFAULT_PEERS:
            options.peers = APPLICATION_PEERS
        if options.cases or options.fast or set(options.peers) - set(APPLICATION_PEERS):
            parser.error("--applications takes no CASE and no --fast, and its peers are pgvector and qdrant")
    if options.busy:
        if options.peers is DEFAULT_PEERS:
            options.peers = BUSY_PEERS
        if options.applications or any(name.partition(":")[0] not in LIBRARIES for name in options.peers):
            parser.error("--busy takes no --applications, and its peers are libraries")
    options.work = options.work.resolve()
    return options


def run(options: argparse.Namespace, milvus: Path | None, postgres: Path | None, redis: Path | None) -> None:
    """Runs inside the namespace, with the Python that has the clients."""
    import clients
    import engines
    import measure
    import report
    from workload import Workload

    known = list(measure.BUSY_TURNS if options.busy else measure.CASES)
    if unknown := set(options.cases) - set(known):
        raise SystemExit(f"no such case: {', '.join(sorted(unknown))}; the cases are {', '.join(known)}")
    options.cases = options.cases or known
    later = options.rounds * measure.rows_per_turn(options)
    workload = Workload(options.data, options.rows, options.queries, later, options.hard)
    chosen: list[engines.Engine] = [engines.Holdfast(name, path, options.work) for name, path in options.bin]
    if options.fast:
        chosen.append(engines.Holdfast(f"{options.bin[0][0]} fast", options.bin[0][1], options.work, "fast"))
    if redis:
        chosen.append(engines.Redis(redis, options.work))
    if milvus:
        chosen.append(engines.Milvus(milvus, options.work))
    if postgres:
        chosen.append(engines.Postgres(postgres, options.work))
    chosen += [engines.Library(name, options.work) for name in options.peers if name.partition(":")[0] in LIBRARIES]
    load = os.getloadavg()[0]
    with contextlib.ExitStack() as stack:
        # The peers first: after a restart Milvus waits half a minute for its old sessions to expire.
        for engine in sorted(chosen, key=lambda engine: not engine.is_peer):
            stack.enter_context(engine.serving(workload))
        for engine in chosen:
            engine.load(workload)
        engines.settle(chosen, lambda engine: measure.search_by_target(engine, workload, options.recall))
        for engine in chosen:
            if "exact" in options.cases and isinstance(engine.client, clients.Milvus):
                engine.client.add_flat(workload.vectors[: workload.rows])
        os.sync()
        idle = engines.wait_until_idle(chosen)
        results = {
            "setup": f"{workload.rows:,} {workload.source} of {workload.dim} dimensions, recall at least "
            f"{options.recall}, medians of {options.rounds} rounds, {os.cpu_count()} cores"
            + (f", Holdfast on {options.connections} busy connections" if options.busy else ""),
            "machine": {"kind": platform.machine(), "cores": os.cpu_count(), "load_before": load},
            "options": vars(options),
            "servers": {
                engine.name: {
                    "version": engine.version,
                    "is_peer": engine.is_peer,
                    "is_library": isinstance(engine, engines.Library),
                    "build_cpu_seconds": engine.notes["build_cpu_seconds"],
                    "idle": cores,
                }
                for engine, cores in zip(chosen, idle, strict=True)
            },
            "cases": measure.run(chosen, workload, options),
        }
        out, text = options.out or options.work / "results", report.tables(results)
        out.mkdir(parents=True, exist_ok=True)
        (out / "results.json").write_text(json.dumps(results, indent=1, default=str) + "\n")
        (out / "tables.md").write_text(text + "\n")
        report.plot(results, out / "servers.svg", out / "servers.png")
        print(f"\n{text}\n\nThe load was {load:.1f} before. Tables, JSON and the plot are in {out}", flush=True)


def main() -> None:
    options = parse()
    options.work.mkdir(parents=True, exist_ok=True)
    with (options.work / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise SystemExit(f"another run uses {options.work}: wait for it, or choose another --work") from None
        # Inside the namespace these find everything installed.
        postgres = install.postgres(options.work, options.postgres) if "pgvector" in options.peers else None
        milvus = install.milvus(options.work) if "milvus" in options.peers else None
        redis = install.redis(options.work, options.redis) if "redis" in options.peers else None
        if not network.is_entered():
            os.environ.update(ONE_THREAD)
            network.enter(install.clients(options.work))
        network.start_loopback()
        # So that the servers end with this program.
        for number in (signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, lambda number, _: sys.exit(128 + number))
        if options.applications:
            import applications

            applications.run(options, postgres)
        else:
            run(options, milvus, postgres, redis)


if __name__ == "__main__":
    main()
