"""The parts of the benchmark. Each returns a point for each of its sizes."""

from __future__ import annotations

import argparse
import contextlib
import shutil
import statistics
from collections.abc import Callable

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from bucket import fetched
from container import MIB, settled
from growth import evict
from loaded import NAME, TIMEOUT, Folder, Point, Session, cpu_ms
from mixtures import SUBJECTS, Embeddings, Mixtures, chunks
from progress import note
from pymilvus.bulk_writer import bulk_import, get_import_progress
from server import wait_until

#: The search parameters of each recall target.
TARGETS: dict[str, dict[str, object]] = {"default": {}, "0.95": {"recall": 0.95}}
#: A new server answers this many searches before it repeats some in the background to measure their recall.
UNREPEATED = 250
#: The number of tenants whose searches are measured, and the rows of each.
PROBES, PROBE_ROWS = 20, 100


def segments(options: argparse.Namespace) -> list[Point]:
    """Searches and gets in one shard of more and more segments"""
    real = Embeddings(options.data, options.dim)
    sizes = [Mixtures(real, count) for count in options.rows]
    folders, points = zip(*(_shard(options, rows, drifts=False) for rows in sizes), strict=True)

    def get(session: Session, key: int) -> None:
        if not session.client.get(NAME, key, output_fields=["id"], timeout=TIMEOUT):
            raise RuntimeError(f"the row {key} is missing")

    # Keys from the ends of their range would lie outside of the bounds of most segments.
    calls: dict[str, Callable[[Session, int], object]] = {
        "get, ms": lambda session, number: get(session, number * 1_000_003 % counts[session]),
        "search, ms": lambda session, number: session.search(real.query(number)),
        "search at 0.95, ms": lambda session, number: session.search(real.query(number), TARGETS["0.95"]),
    }
    for label, call in calls.items():
        with contextlib.ExitStack() as stack:
            sessions = [stack.enter_context(folder.warm()) for folder in folders]
            counts = dict(zip(sessions, options.rows, strict=True))
            for session in sessions:
                # This search touches the index of every segment.
                session.search(real.query(-1), {"recall": 0.999})
            # The first gets after a start cost more, and no background work limits their number.
            count = 20 * options.queries if label == "get, ms" else min(options.queries, UNREPEATED)
            for point, cost in zip(points, cpu_ms(sessions, count, call), strict=True):
                point[label] = cost
    for folder, rows, point in zip(folders, sizes, points, strict=True):
        with folder.warm() as session:
            point |= _recalls(session, rows, options.queries)
    return list(points)


def drift(options: argparse.Namespace) -> list[Point]:
    """Recall in a shard whose subjects arrived one after the other"""
    rows = Mixtures(Embeddings(options.data, options.dim), options.drift_rows)
    folder, point = _shard(options, rows, drifts=True)
    with folder.warm() as session:
        return [point | _recalls(session, rows, options.queries)]


def _shard(options: argparse.Namespace, rows: Mixtures, drifts: bool) -> tuple[Folder, Point]:
    segment_mib = None if options.defaults else options.segment_mib or 1
    # A small segment would grow to twice its size during the previous flush, so the client waits for each flush.
    per_flush = segment_mib * MIB // (4 * options.dim + 100) if segment_mib else len(rows.keys)

    def fill(session: Session) -> None:
        session.create(options.dim, options.index)
        for keys in chunks(rows.arrival(drifts), per_flush):
            session.insert(rows, keys)
            session.flush()

    name = f"{'drift' if drifts else 'segments'}-{len(rows.keys)}x{options.dim}-{options.index}"
    folder = Folder(options, name, segment_mib)
    return folder, folder.load(rows, fill)


def _recalls(session: Session, rows: Mixtures, queries: int) -> Point:
    """Recall and visited segments for each target and filter. A filter's constant changes with each query."""
    note(f"measuring recall among {len(rows.keys):,} rows")
    filters: dict[str, Callable[[int], tuple[str, np.ndarray]]] = {
        "no filter": lambda _: ("", rows.keys),
        "1 % pass": lambda n: (f"tag == {n % 100}", np.flatnonzero(rows.tags == n % 100)),
        "one subject": lambda n: (f"subject == {n % SUBJECTS}", np.flatnonzero(rows.subjects == n % SUBJECTS)),
    }
    samples: dict[str, list[float]] = {}
    for label, filter_of in filters.items():
        for number in range(queries):
            text, passing = filter_of(number)
            if not (best := rows.nearest(number, passing)):
                continue
            for target, params in TARGETS.items():
                hits = session.search(rows.real.query(number), params | {"explain": True}, filter=text)
                if len(hits) != len(best):
                    raise RuntimeError(f"query {number} with the filter {text!r} has {len(hits)} of {len(best)} hits")
                samples.setdefault(f"recall, {target}, {label}", []).append(len(best & set(hits.ids)) / len(best))
                visited = {report["segment"] for report in hits[0]["entity"]["$explain"]}
                samples.setdefault(f"visited, {target}, {label}", []).append(len(visited))
    return {label: statistics.fmean(values) for label, values in sorted(samples.items())}


def tenants(options: argparse.Namespace) -> list[Point]:
    """Warm and cold searches of one namespace among more and more"""
    real = Embeddings(options.data, options.dim)
    sizes = [Mixtures(real, PROBES * PROBE_ROWS + (count - PROBES) * options.tenant_rows) for count in options.tenants]
    folders, points = zip(*(_tenants(options, *size) for size in zip(options.tenants, sizes, strict=True)), strict=True)

    def search(session: Session, number: int) -> list[int]:
        return list(session.search(real.query(number), namespace=_name(number % PROBES)).ids)

    def fetches(session: Session, rows: Mixtures, probes: range) -> np.ndarray:
        """Searches these tenants and checks their hits. Returns the mean requests and MB."""
        before = fetched(session.container)
        for probe in probes:
            if set(search(session, probe)) != rows.nearest(probe, np.arange(PROBE_ROWS) + probe * PROBE_ROWS):
                raise RuntimeError(f"the hits of {_name(probe)} are not the nearest of its rows")
        return (fetched(session.container) - before) / len(probes)

    with contextlib.ExitStack() as stack:
        sessions = [stack.enter_context(folder.warm()) for folder in folders]
        for session, rows in zip(sessions, sizes, strict=True):
            fetches(session, rows, range(PROBES))
        for session, point, cost in zip(sessions, points, cpu_ms(sessions, 5 * options.queries, search), strict=True):
            point["search, ms"] = cost
            point["anonymous memory, MB"] = settled(session.container, 3) / 1e6
            point["with mapped files, MB"] = session.container.server.resident_bytes() / 1e6
    for folder, rows, point in zip(folders, sizes, points, strict=True):
        with folder.cold() as session:
            fetches(session, rows, range(1))
            point["first search, requests"], point["first search, MB"] = fetched(session.container)
            point["next five, requests"], point["next five, MB"] = fetches(session, rows, range(1, 6))
            # Searches of absent tenants open nearly all segments, and fetch no rows that a measured one could share.
            for other in range(4 * point["segments"]):
                session.search(real.query(0), namespace=f"absent_{other}")
            point["segments open, requests"], point["segments open, MB"] = fetches(session, rows, range(6, PROBES))
    return list(points)


def _name(tenant: int) -> str:
    return f"tenant_{tenant}"


def _tenants(options: argparse.Namespace, count: int, rows: Mixtures) -> tuple[Folder, Point]:
    """Imports the rows of all tenants in random order. The measured tenants have the first keys."""
    name = f"tenants-{count}x{options.tenant_rows}x{options.dim}-{options.index}"
    folder = Folder(options, name, None if options.defaults else options.segment_mib or 16)
    imports = folder.path / "imports"

    def fill(session: Session) -> None:
        session.create(options.dim, options.index, namespaces=True)
        owners = np.repeat(np.arange(count), [PROBE_ROWS] * PROBES + [options.tenant_rows] * (count - PROBES))
        imports.mkdir(exist_ok=True)
        for number, keys in enumerate(chunks(rows.arrival(), 32 * MIB // options.dim)):
            columns = {
                "$namespace": [_name(owner) for owner in owners[keys].tolist()],
                "id": keys,
                "v": pa.FixedSizeListArray.from_arrays(rows.vectors(keys).ravel(), options.dim),
                "tag": rows.tags[keys].astype(np.int8),
                "subject": rows.subjects[keys].astype(np.int8),
            }
            pq.write_table(pa.table(columns), imports / f"{number}.parquet", use_dictionary=False, compression="none")
        uri = session.container.uri
        job = bulk_import(uri, NAME, files=[[file.name] for file in sorted(imports.iterdir())]).json()["data"]["jobId"]

        def has_ended() -> bool:
            progress = get_import_progress(uri, job).json()["data"]
            if progress["state"] == "Failed":
                raise RuntimeError(progress["reason"])
            return progress["state"] == "Completed"

        wait_until("the import has ended", has_ended, TIMEOUT, 1)
        shutil.rmtree(imports)

    return folder, {"tenants": count} | folder.load(rows, fill, import__location=str(imports))


def restart(options: argparse.Namespace) -> list[Point]:
    """Reads from disk after a restart, in a cgroup of 2 GiB for each million rows of 768 dimensions (as root)"""
    real = Embeddings(options.data, 768)
    rows = Mixtures(real, options.restart_rows)

    def fill(session: Session) -> None:
        session.create(real.dim, "HNSW")
        session.insert(rows, rows.arrival())

    folder = Folder(options, f"restart-{options.restart_rows}", None)
    point = folder.load(rows, fill)
    point["cgroup, MiB"] = max(2_048 * options.restart_rows // 1_000_000, 128)
    evict(folder.path)
    with folder.container(point["cgroup, MiB"] * MIB) as container:
        # A server is ready before it has verified its files. Those reads must not count as the searches'.
        session = Session(container)
        session.client.load_collection(NAME, timeout=TIMEOUT)
        session.search(real.query(0))
        if not (at_start := container.disk_bytes("read")):
            raise RuntimeError(f"nothing was read from a disk: {folder.path} must be on one, not in memory")
        point["read until the first answer, MB"] = at_start / 1e6
        for label, numbers in (("first 200", range(1, 201)), ("later", range(201, 1_000))):
            before = container.disk_bytes("read")
            for number in numbers:
                session.search(real.query(number))
            point[f"read per search, {label}, MB"] = (container.disk_bytes("read") - before) / len(numbers) / 1e6
    return [point]


PARTS = {part.__name__: part for part in (segments, drift, tenants, restart)}
