"""A set as an indexed data directory, which is made once and kept. Measurements run on a copy."""

from __future__ import annotations

import argparse
import contextlib
import functools
import hashlib
import json
import os
import re
import shutil
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import bulk
from progress import note
from pymilvus import DataType, MilvusClient
from server import Server
from sets import Vectors
from workloads import Workload, sides

COLLECTION = "rows"
#: Seconds after which any wait fails.
TIMEOUT = 4 * 3_600
#: The last merges begin after 100 s without writes.
QUIET_SECONDS = 130
#: After so many queries, a collection counts as searched. Its refinement begins within `REFINEMENT_SECONDS`.
SEARCHED_QUERIES, REFINEMENT_SECONDS = 3_000, 60


class Stored:
    """What is kept of one set: `data`, `answers` and `peers`."""

    def __init__(self, vectors: Vectors, options: argparse.Namespace):
        self.vectors, self.options = vectors, options
        rows, dim = vectors.rows.shape
        self.title = f"{vectors.name}, {rows:,} x {dim}"
        self.folder: Path = options.keep / f"{vectors.name}-{rows}"
        self.workload = functools.cache(lambda name: Workload(vectors, name, options.limit, self.folder / "answers"))
        self._claim_folder()

    def _claim_folder(self) -> None:
        """Refuses a folder that was kept for other vectors or another index."""
        wanted = {
            "rows": hashlib.sha256(self.vectors.rows[::97].tobytes()).hexdigest(),
            "queries": hashlib.sha256(self.vectors.queries.tobytes()).hexdigest(),
            "metric": self.vectors.metric,
            "index": [self.options.index, self.options.index_params],
        }
        record = self.folder / "set.json"
        if not record.is_file():
            self.folder.mkdir(parents=True, exist_ok=True)
            record.write_text(json.dumps(wanted))
        kept = json.loads(record.read_text())
        if differing := [key for key in wanted if wanted[key] != kept.get(key)]:
            raise SystemExit(
                f"{self.folder} differs in its {' and '.join(differing)}: delete it, or use another --keep"
            )

    def load(self) -> dict[str, Any]:
        """Inserts and searches the rows, and waits for their final indexes, unless an earlier run did.

        Returns the figures of the load.
        """
        record = self.folder / "loaded.json"
        if not record.is_file():
            note(f"{self.title}: loading")
            shutil.rmtree(self.folder / "data", ignore_errors=True)
            with self._running(Server(self.folder / "data", self.folder / "log")) as server:
                client = MilvusClient(server.uri, timeout=TIMEOUT)
                self._fill(client)
                _wait_for_jobs(server, QUIET_SECONDS)
                loaded = server.cpu_seconds()
                self._search(client)
                searched = server.cpu_seconds()
                _wait_for_jobs(server, REFINEMENT_SECONDS)
                segments = sorted(segment.num_rows for segment in client.list_persistent_segments(COLLECTION))
                if sum(segments) != len(self.vectors.rows):
                    raise RuntimeError(f"{self.title}: the segments have {segments} rows")
                described = client.describe_index(COLLECTION, "v")
                kinds = described.get("served_by", described["index_type"])
                figures: dict[str, Any] = {
                    "cpu_seconds": loaded,
                    "refinement_cpu_seconds": server.cpu_seconds() - searched,
                }
                figures |= {"segments": segments, "served_by": kinds}
                client.close()
            record.write_text(json.dumps(figures))
        return json.loads(record.read_text())

    def _fill(self, client: MilvusClient) -> None:
        rows, metric = self.vectors.rows, self.vectors.metric
        client.create_collection(COLLECTION, dimension=rows.shape[1], vector_field_name="v", metric_type=metric)
        if self.options.index != "AUTOINDEX" or self.options.index_params:
            index = client.prepare_index_params()
            index.add_index("v", self.options.index, metric_type=metric, params=self.options.index_params)
            client.release_collection(COLLECTION)
            client.drop_index(COLLECTION, "v")
            client.create_index(COLLECTION, index)
            client.load_collection(COLLECTION)
        side = sides(rows)
        for first in range(0, len(rows), 5_000):
            keys = range(first, min(first + 5_000, len(rows)))
            request = bulk.insert_request(COLLECTION, keys, rows[first : keys.stop])
            dynamic = request.fields_data.add(field_name="$meta", type=DataType.JSON, is_dynamic=True)
            dynamic.scalars.json_data.data.extend(b'{"side":%d}' % side[key] for key in keys)
            bulk.send(client, request, TIMEOUT)
        client.flush(COLLECTION, timeout=TIMEOUT)

    def _search(self, client: MilvusClient) -> None:
        queries = self.vectors.queries
        for number in range(SEARCHED_QUERIES):
            client.search(COLLECTION, [queries[number % len(queries)]], limit=self.options.limit)

    @contextlib.contextmanager
    def server(self) -> Iterator[Server]:
        """A server on a new copy of the data directory."""
        self.load()
        with tempfile.TemporaryDirectory(prefix="copy-", dir=self.folder) as temporary:
            copy = Path(temporary) / "data"
            shutil.copytree(self.folder / "data", copy, copy_function=self._link_or_copy)
            # The scrub's work would count as that of the searches.
            settings = {"HOLDFAST_SCRUB__INTERVAL": "0s", "HOLDFAST_SCRUB__QUICK_INTERVAL": "0s"}
            with self._running(Server(copy, Path(temporary) / "log", env=settings)) as server:
                yield server
                if any(_jobs(server)):
                    note(f"WARNING: this server merges or indexes {self.folder} again, which counts as searching")

    def _link_or_copy(self, source: str, target: str) -> None:
        """Links the files of segments, indexes and the archive, which never change, and copies the others."""
        objects = self.folder / "data" / "objects"
        is_immutable = any(Path(source).is_relative_to(objects / kind) for kind in ("data", "idx", "archive"))
        (os.link if is_immutable else shutil.copy2)(source, target)

    @contextlib.contextmanager
    def _running(self, server: Server) -> Iterator[Server]:
        server.binary = self.options.bin.resolve()
        server.start(timeout=600)
        try:
            yield server
        finally:
            server.stop(timeout=600)


def _total(page: str, *names: str) -> float:
    """The sum of all series of these metrics."""
    return sum(map(float, re.findall(rf"^holdfast_(?:{'|'.join(names)})(?:{{.*}})? (\S+)$", page, re.MULTILINE)))


def _jobs(server: Server) -> tuple[float, float]:
    """The numbers of unfinished and of finished merges and index builds."""
    _, page = server.get("/metrics", timeout=600)
    if _total(page, "coordinator_job_failures_total") > 10:
        raise RuntimeError(f"merges or index builds fail:\n{server.tail(10)}")
    unfinished = _total(page, "coordinator_waiting_jobs", "coordinator_running_jobs")
    return unfinished, _total(page, "worker_compactions_total", "worker_indexes_built_total")


def _wait_for_jobs(server: Server, quiet_seconds: float) -> None:
    """Waits until no merge and no index build has waited, run or ended for this long."""
    began = active = time.monotonic()
    seen = 0.0
    while (now := time.monotonic()) - active < quiet_seconds:
        unfinished, finished = _jobs(server)
        if unfinished or finished != seen:
            active, seen = now, finished
        if now - began > TIMEOUT:
            raise RuntimeError(f"merges or index builds do not end:\n{server.tail(10)}")
        time.sleep(2)
