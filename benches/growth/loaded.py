"""Data folders that are loaded once, the servers that run on them, and what their calls cost."""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import re
import shutil
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import bulk
import numpy as np
from bucket import on_bucket
from container import MIB, Container
from growth import objects
from mixtures import LIMIT, Mixtures, chunks
from progress import note
from pymilvus import DataType, MilvusClient
from pymilvus.grpc_gen import milvus_pb2

NAME = "rows"
#: Seconds after which any wait fails.
TIMEOUT = 4 * 3_600
MACHINE_BYTES = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
#: The bytes of a row's key, tag and subject.
SCALAR_BYTES = 10
#: The last merges begin when a shard was not written for ten scheduling intervals.
QUIET_INTERVALS = 14
#: The calls of one turn. Most turns are too short to include any of the server's periodic work.
TURN = 5

#: What was measured at one size, by name.
Point = dict[str, Any]


class Session:
    """A running server, and a client of its one collection."""

    def __init__(self, container: Container):
        self.container = container
        self.client = MilvusClient(container.uri, timeout=TIMEOUT)

    def create(self, dim: int, index: str, namespaces: bool = False) -> None:
        """Creates the collection and loads it."""
        schema = self.client.create_schema(enable_namespace=namespaces)
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("v", DataType.FLOAT_VECTOR, dim=dim)
        schema.add_field("tag", DataType.INT8)
        schema.add_field("subject", DataType.INT8)
        params = self.client.prepare_index_params()
        params.add_index("v", index_type=index, metric_type="COSINE")
        self.client.create_collection(NAME, schema=schema, index_params=params)

    def insert(self, rows: Mixtures, keys: np.ndarray) -> None:
        """Inserts these rows in their order."""
        for part in chunks(keys, MIB // 4 // rows.real.dim):
            request = bulk.insert_request(NAME, part.tolist(), rows.vectors(part))
            for name, values in (("tag", rows.tags), ("subject", rows.subjects)):
                column = request.fields_data.add(field_name=name, type=DataType.INT8)
                column.scalars.int_data.data.extend(values[part].tolist())
            bulk.send(self.client, request, TIMEOUT)

    def flush(self) -> None:
        """Flushes the rows, without the polling of pymilvus."""
        request = milvus_pb2.FlushRequest(collection_names=[NAME])
        if (status := self.client._get_connection()._stub.Flush(request, timeout=TIMEOUT).status).code:
            raise RuntimeError(status.reason)

    def search(self, query: np.ndarray, params: dict[str, object] | None = None, **scope: str) -> Any:
        """Returns the hits of one query. `scope` may have a `filter` or a `namespace`."""
        asked = {"params": params or {}}
        return self.client.search(NAME, [query], limit=LIMIT, search_params=asked, timeout=TIMEOUT, **scope)[0]

    def total(self, *names: str) -> float:
        """The sum of all series of these metrics."""
        series = rf"^holdfast_(?:{'|'.join(names)})(?:{{.*}})? (\S+)$"
        return sum(map(float, re.findall(series, self.container.metrics(), re.MULTILINE)))

    def jobs(self) -> tuple[float, float]:
        """The numbers of unfinished and of finished merges and index builds."""
        unfinished = self.total("coordinator_waiting_jobs", "coordinator_running_jobs")
        return unfinished, self.total("worker_compactions_total", "worker_indexes_built_total")

    def settle(self, seconds: float) -> None:
        """Waits until no merge and no index build has waited, run or ended for this long."""
        began = active = noted = time.monotonic()
        seen = 0.0
        while (now := time.monotonic()) - active < seconds:
            unfinished, finished = self.jobs()
            if unfinished or finished != seen:
                active, seen = now, finished
            if now - began > TIMEOUT or self.total("coordinator_job_failures_total") > 10:
                raise RuntimeError(f"merges or index builds fail, or do not end:\n{self.container.server.tail(10)}")
            if now - noted > 60:
                noted = now
                note(f"  {finished:,.0f} merges and builds have ended, {unfinished:,.0f} wait or run")
            time.sleep(1)


class Folder:
    """The data folder of one size. Without `segment_mib`, its servers have the default settings."""

    def __init__(self, options: argparse.Namespace, name: str, segment_mib: int | None):
        self.path = options.keep / f"{name}-{f'{segment_mib}MiB' if segment_mib else 'defaults'}"
        # The scrub's work would count as that of the calls, and collected files would not count as written.
        self._settings = {"scrub__interval": "0s", "scrub__quick_interval": "0s", "coordinator__gc_grace": "1day"}
        self._interval = 1 if segment_mib else 10
        if segment_mib:
            self._settings |= {
                "stream_node__segment_bytes_max": f"{segment_mib}MiB",
                "stream_node__archive": "false",
                "coordinator__segment_bytes": f"{segment_mib}MiB",
                "coordinator__large_segment_bytes": "0",
                "coordinator__undivided_segments_max": "16",
                "coordinator__index_rows_min": "128",
            }
        self._settings |= options.settings

    def load(self, rows: Mixtures, fill: Callable[[Session], None], **settings: str) -> Point:
        """Fills the folder and waits for its merges, unless an earlier run did. Returns the figures of the load."""
        record = self.path / "loaded.json"
        if record.is_file():
            note(f"reusing {self.path}")
            return json.loads(record.read_text())
        note(f"loading {self.path}")
        shutil.rmtree(self.path, ignore_errors=True)
        self.path.mkdir(parents=True)
        with self.container(coordinator__scheduling_interval=f"{self._interval}s", **settings) as container:
            session = Session(container)
            fill(session)
            session.flush()
            note("  the rows are stored")
            session.settle(QUIET_INTERVALS * self._interval)
            sizes = [segment.num_rows for segment in session.client.list_persistent_segments(NAME)]
            if sum(sizes) != len(rows.keys):
                raise RuntimeError(f"the segments have {sum(sizes):,} rows, but {len(rows.keys):,} were loaded")
            point = {"rows": sum(sizes), "dim": rows.real.dim, "segments": len(sizes)}
            point["load, CPU s"] = container.cpu_seconds()
            container.server.stop(timeout=600)
        files = objects(container)
        for label, folder in (("segments", "data"), ("indexes", "idx"), ("manifests", "man")):
            home = container.server.data_dir / "objects" / folder
            written = sum(size for path, size in files.items() if path.is_relative_to(home))
            point[f"written per byte: {label}"] = written / (len(rows.keys) * (4 * rows.real.dim + SCALAR_BYTES))
        record.write_text(json.dumps(point))
        return point

    def container(self, limit: int | None = None, /, **settings: str) -> Container:
        """A server on this folder that is not started yet. With a `limit` of bytes, it runs in a cgroup."""
        return Container(self.path, limit or MACHINE_BYTES, None, (), bool(limit), **self._settings | settings)

    @contextlib.contextmanager
    def warm(self) -> Iterator[Session]:
        """A new server that has opened all segments."""
        with self.container() as container:
            session = Session(container)
            session.client.load_collection(NAME, timeout=TIMEOUT)
            yield session
            if any(session.jobs()):
                note(f"WARNING: merges or builds ran in {self.path} meanwhile, so its figures are not final")

    @contextlib.contextmanager
    def cold(self) -> Iterator[Session]:
        """A new server with an empty cache, which fetches from a bucket only what its reads need."""
        with on_bucket(self.container(query_node__warmup="disable"), 0) as container:
            yield Session(container)


def cpu_ms(sessions: Sequence[Session], calls: int, call: Callable[[Session, int], object]) -> list[float]:
    """Each server's CPU time for a call, which gets its number. Servers take turns, and the median turn counts."""
    turns: list[list[float]] = [[] for _ in sessions]
    for first in range(0, calls, TURN):
        for session, taken in zip(sessions, turns, strict=True):
            before = session.container.cpu_seconds()
            for number in range(first, first + TURN):
                call(session, number)
            taken.append((session.container.cpu_seconds() - before) / TURN * 1e3)
    return [statistics.median(taken) for taken in turns]
