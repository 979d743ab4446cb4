"""Indexes of Faiss over the same rows. Each is built and tuned once, with the exact answers at hand, and then kept."""

from __future__ import annotations

import json
import math
import time

import faiss
import numpy as np
from progress import note
from searches import Searcher, in_turns
from stored import Stored
from workloads import OWN, faiss_metric

#: Lists with 4-bit product codes, and a graph over 8-bit codes. Both rescore their best candidates by the vectors.
LISTS, GRAPH = "faiss-ivf", "faiss-hnsw"
NAMES = (LISTS, GRAPH)
#: Efforts are doubled until they reach this recall.
RECALL_MAX = 0.992


class Peer:
    """One index. `settings` are strings for Faiss's `ParameterSpace` with their recalls, the cheapest first."""

    def __init__(self, name: str, stored: Stored):
        self._has_lists = name == LISTS
        self._workload = stored.workload(OWN)
        file = stored.folder / "peers" / f"{name}.index"
        tuning = file.with_name(f"{name}-{stored.options.limit}.json")
        if not file.is_file():
            note(f"{stored.title}: building {name}")
            file.parent.mkdir(exist_ok=True)
            faiss.write_index(self._build(), str(file.with_suffix(".part")))
            file.with_suffix(".part").replace(file)
        # The rows are added here, so that the kept file need not hold them again.
        self._codes = faiss.read_index(str(file))
        self._rows = faiss.IndexFlat(self._codes.d, self._codes.metric_type)
        self._rows.add(stored.vectors.rows)
        self._index = faiss.IndexRefine(self._codes, self._rows)
        if not tuning.is_file():
            note(f"{stored.title}: tuning {name}")
            tuning.write_text(json.dumps(self._tune()))
        self.settings: list[tuple[str, float]] = list(json.loads(tuning.read_text()).items())

    def searcher(self, setting: str, batch: int) -> Searcher:
        """Searches with a setting, and with so many queries in a call."""

        def search(numbers: np.ndarray) -> tuple[np.ndarray, float]:
            faiss.ParameterSpace().set_index_parameters(self._index, setting)
            queries, limit = self._workload.queries[numbers], self._workload.limit
            began = time.thread_time()
            found = [self._index.search(queries[n : n + batch], limit)[1] for n in range(0, len(queries), batch)]
            seconds = time.thread_time() - began
            return self._workload.recalls(numbers, np.concatenate(found)), seconds

        return search

    def _build(self) -> faiss.Index:
        rows = self._workload.vectors.rows
        lists, dim = 2 * math.isqrt(len(rows)), rows.shape[1]
        # A code stands for two dimensions.
        kind = f"IVF{lists},PQ{dim // 2 if dim % 2 == 0 else dim}x4fs" if self._has_lists else "HNSW16,SQ8"
        index = faiss.index_factory(dim, kind, faiss_metric(self._workload.vectors))
        if self._has_lists:
            index.cp.niter, index.cp.min_points_per_centroid = 8, 1
        else:
            index.hnsw.efConstruction = 100
        index.train(rows[np.random.default_rng(1).permutation(len(rows))[: 40 * lists]])
        index.add(rows)
        return index

    def _tune(self) -> dict[str, float]:
        """The settings that find more than every cheaper one."""
        limit, tried = self._workload.limit, []
        numbers = np.arange(len(self._workload.queries))
        for rescored in (4, 12, 36) if self._has_lists else (2,):
            key, effort, most = ("nprobe", 1, self._codes.nlist) if self._has_lists else ("efSearch", limit, 8_192)
            recalls = [0.0]
            while recalls[-1] < RECALL_MAX and effort < 2 * most:
                setting = f"{key}={min(effort, most)},k_factor_rf={rescored}"
                tried += in_turns({setting: self.searcher(setting, 1)}, numbers)
                recalls.append(tried[-1].recall)
                # What is still missed is then lost by the codes, or can't be reached.
                if effort > 4 * limit and recalls[-1] - recalls[-2] < 0.001:
                    break
                effort *= 2
        best: dict[str, float] = {}
        for point in sorted(tried, key=lambda point: point.ms):
            if point.recall > max(best.values(), default=0):
                best[point.label] = point.recall
        return best
