"""An application that searches the collection, and what its searches find and cost."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import statistics
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import grpc
import numpy as np
from pymilvus import MilvusClient
from pymilvus.client.prepare import Prepare
from pymilvus.grpc_gen import milvus_pb2_grpc
from server import Server
from stored import COLLECTION, TIMEOUT, Stored
from workloads import Workload

#: The parameters of a search.
Params = dict[str, float]
#: Searches the queries with these numbers. Returns the recall of each, and the CPU seconds of all.
Searcher = Callable[[np.ndarray], tuple[np.ndarray, float]]
#: The queries of one turn.
TURN = 100
#: So many queries are explained to count distances.
EXPLAINED = 100


@dataclasses.dataclass
class Point:
    """What one way to search finds and costs. Times are CPU milliseconds for a query."""

    label: str
    recall: float
    #: In the median turn. That leaves out rare work in the background, such as the samples of live recall.
    ms: float
    mean_ms: float
    distances: float | None = None
    methods: str = ""


def in_turns(searchers: dict[str, Searcher], numbers: np.ndarray, turn: int = TURN) -> list[Point]:
    """Gives each searcher the same queries. They take turns, so that other work on the machine slows all alike."""
    turns: dict[str, list[tuple[np.ndarray, float]]] = {label: [] for label in searchers}
    parts = np.array_split(numbers, -(-len(numbers) // turn))
    for first in range(len(parts)):
        for position, (label, search) in enumerate(searchers.items()):
            # With the queries of the searcher before it, a searcher would find its rows in the CPU's caches.
            part = parts[(first + position) % len(parts)]
            recalls, seconds = search(part)
            turns[label].append((recalls, 1e3 * seconds / len(part)))
    points = []
    for label, taken in turns.items():
        recall, times = np.concatenate([recalls for recalls, _ in taken]).mean(), [ms for _, ms in taken]
        points.append(Point(label, float(recall), statistics.median(times), statistics.mean(times)))
    return points


class Application:
    """A client with a connection of its own."""

    def __init__(self, server: Server, batch: int):
        self.server, self._batch = server, batch
        self.client = MilvusClient(server.uri, timeout=TIMEOUT)
        self.client.load_collection(COLLECTION, timeout=TIMEOUT)
        self._channel = grpc.insecure_channel(server.grpc_address, [("grpc.use_local_subchannel_pool", 1)])
        self._stub = milvus_pb2_grpc.MilvusServiceStub(self._channel)

    def close(self) -> None:
        """Closes the connections."""
        self._channel.close()
        self.client.close()

    def recalls(self, workload: Workload, numbers: np.ndarray, params: Params) -> np.ndarray:
        """Sends these queries one at a time and without pauses. Returns the recall of each."""
        return workload.recalls(numbers, np.concatenate([self.call(workload, [n], params) for n in numbers]))

    def searcher(self, workload: Workload, params: Params) -> Searcher:
        """Searches in batches. The time includes the work that the searches cause in the background."""

        def search(numbers: np.ndarray) -> tuple[np.ndarray, float]:
            self._wait_until_idle()
            began = self.server.cpu_seconds()
            batches = (numbers[first : first + self._batch] for first in range(0, len(numbers), self._batch))
            found = np.concatenate([self.call(workload, batch, params) for batch in batches])
            self._wait_until_idle()
            seconds = self.server.cpu_seconds() - began
            return workload.recalls(numbers, found), seconds

        return search

    def explain(self, workload: Workload, params: Params, point: Point) -> Point:
        """Adds to a point how many distances a query computes, and by which methods."""
        asked = {"params": {**params, "explain": True}}
        queries, segments = workload.queries[:EXPLAINED], []
        for query in queries:
            hits = self.client.search(COLLECTION, [query], workload.filter, workload.limit, search_params=asked)
            segments += hits[0][0]["entity"]["$explain"]
        methods = collections.Counter(segment.get("variant") or segment["method"] for segment in segments)
        distances = sum(segment["distances"] for segment in segments) / len(queries)
        return dataclasses.replace(point, distances=distances, methods=", ".join(m for m, _ in methods.most_common()))

    def call(self, workload: Workload, numbers: Any, params: Params) -> np.ndarray:
        """Sends these queries in one call. Returns the keys of their hits."""
        request = Prepare.search_requests_with_expr(
            COLLECTION,
            data=list(workload.queries[numbers]),
            anns_field="v",
            param={"params": dict(params)},
            limit=workload.limit,
            expr=workload.filter,
        )
        answer = self._stub.Search(request, timeout=TIMEOUT)
        if answer.status.code:
            raise RuntimeError(answer.status.reason)
        if set(answer.results.topks) != {workload.limit}:
            raise RuntimeError(f"{workload.name}, {params}: an answer has only {min(answer.results.topks)} hits")
        return np.reshape(answer.results.ids.int_id.data, (len(numbers), workload.limit))

    def _wait_until_idle(self) -> None:
        """Waits until no thread of the server runs or waits for a core, but at most for a minute of its CPU time."""
        assert self.server.process
        threads, until = Path(f"/proc/{self.server.process.pid}/task"), self.server.cpu_seconds() + 60
        while any(map(_is_running, threads.iterdir())) and self.server.cpu_seconds() < until:
            time.sleep(0.002)


def _is_running(thread: Path) -> bool:
    try:
        return (thread / "stat").read_text().rpartition(") ")[2].startswith("R")
    except OSError:
        return False


@contextlib.contextmanager
def fresh(stored: Stored) -> Iterator[Application]:
    """An application of a server that has answered no search yet."""
    with stored.server() as server, contextlib.closing(Application(server, stored.options.batch)) as application:
        yield application
