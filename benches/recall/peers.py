"""The fastest indexes that can be installed, over the same rows.

Each is built and tuned once, with the exact answers at hand, and then kept. All rescore by the vectors.
"""

from __future__ import annotations

import abc
import json
import math
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Literal

import faiss
import numpy as np
import rabitqlib
import scann
from progress import note
from searches import Searcher, in_turns
from stored import Stored
from workloads import OWN, faiss_metric

#: Efforts are raised until they reach this recall.
RECALL_MAX = 0.999
#: Each effort that is tried is so many times the one before.
GROWTH = 1.5
#: The widest beam that is tried.
BEAM_MAX = 8_192

#: Returns the keys of the hits of some queries.
Search = Callable[[np.ndarray], np.ndarray]


class Peer(abc.ABC):
    """One index. `settings` are pairs of an effort and a number of rescored rows, each with its recall.

    They are sorted by their cost, and each finds more than every cheaper one.
    """

    name: str
    #: The numbers of rescored rows for each hit that are tried.
    rescored: tuple[int, ...]

    def __init__(self, stored: Stored):
        self._workload, self._batch = stored.workload(OWN), stored.options.batch
        self._vectors, self._limit = stored.vectors, stored.options.limit
        self._lists = 2 * math.isqrt(len(self._vectors.rows))
        folder = stored.folder / "peers" / self.name
        if not folder.is_dir():
            note(f"{stored.title}: building {self.name}")
            unfinished = folder.with_suffix(".part")
            shutil.rmtree(unfinished, ignore_errors=True)
            unfinished.mkdir(parents=True)
            self._build(unfinished)
            unfinished.replace(folder)
        self._open(folder)
        tuning = folder / f"settings-{self._limit}-{self._batch}.json"
        if not tuning.is_file():
            note(f"{stored.title}: tuning {self.name}")
            tuning.write_text(json.dumps(self._tune()))
        self.settings = [((effort, rescored), recall) for effort, rescored, recall in json.loads(tuning.read_text())]

    @abc.abstractmethod
    def _build(self, folder: Path) -> None:
        """Builds the index, and saves it in an empty folder."""

    @abc.abstractmethod
    def _open(self, folder: Path) -> None:
        """Loads the index."""

    @abc.abstractmethod
    def _search_with(self, effort: int, rescored: int) -> Search:
        """A search with this beam or this number of lists."""

    def _efforts(self) -> tuple[int, int]:
        """The least and the highest effort."""
        return self._limit, BEAM_MAX

    def searcher(self, setting: tuple[int, int]) -> Searcher:
        """Searches with a setting, and with as many queries in a call as Holdfast gets."""

        def search(numbers: np.ndarray) -> tuple[np.ndarray, float]:
            call, queries = self._search_with(*setting), self._workload.queries[numbers]
            began = time.process_time()
            found = [call(queries[n : n + self._batch]) for n in range(0, len(queries), self._batch)]
            seconds = time.process_time() - began
            keys = np.concatenate(found).astype(np.int64)
            keys[keys >= len(self._vectors.rows)] = -1
            return self._workload.recalls(numbers, keys), seconds

        return search

    def _tune(self) -> list[tuple[int, int, float]]:
        numbers, tried = np.arange(len(self._workload.queries)), []
        for rescored in self.rescored:
            (effort, most), before = self._efforts(), 0.0
            while True:
                (point,) = in_turns({"": self.searcher((effort, rescored))}, numbers)
                tried.append((point.ms, effort, rescored, point.recall))
                # What is still missed is then lost by the codes, or can't be reached.
                is_stuck = effort > 4 * self._limit and point.recall - before < 0.0001
                if point.recall >= RECALL_MAX or effort == most or is_stuck:
                    break
                effort, before = min(math.ceil(effort * GROWTH), most), point.recall
        best: list[tuple[int, int, float]] = []
        for _, effort, rescored, recall in sorted(tried):
            if not best or recall > best[-1][2]:
                best.append((effort, rescored, recall))
        return best


class SymphonyQG(Peer):
    """A graph that has the 1-bit codes of each row's neighbours beside the row."""

    name, rescored = "SymphonyQG", (1,)

    def _build(self, folder: Path) -> None:
        # Rows for COSINE have length one, so their Euclidean distances have the same order.
        metric: Literal["ip", "l2"] = "ip" if self._vectors.metric == "IP" else "l2"
        index = rabitqlib.SymqgIndex(self._vectors.rows.shape[1], max_degree=32, metric=metric, seed=1)
        index.add(self._vectors.rows, num_threads=1)
        index.save(folder / "index")

    def _open(self, folder: Path) -> None:
        self._index = rabitqlib.SymqgIndex.load(folder / "index")

    def _search_with(self, effort: int, rescored: int) -> Search:
        return lambda queries: self._index.search(queries, self._limit, effort, num_threads=1)[0]


class ScaNN(Peer):
    """Lists with 4-bit product codes. For inner products, the codes are anisotropic, and a row is in two lists."""

    name, rescored = "ScaNN", (4, 12, 36)

    def _build(self, folder: Path) -> None:
        rows, is_euclidean = self._vectors.rows, self._vectors.metric == "L2"
        builder = scann.scann_ops_pybind.builder(rows, self._limit, "squared_l2" if is_euclidean else "dot_product")
        builder.tree(
            self._lists,
            1,
            training_sample_size=min(len(rows), 40 * self._lists),
            training_iterations=8,
            spherical=not is_euclidean,
            soar_lambda=None if is_euclidean else 1.5,
        )
        builder.score_ah(2, anisotropic_quantization_threshold=math.nan if is_euclidean else 0.2).reorder(100)
        builder.set_n_training_threads(1)
        builder.build().serialize(str(folder), relative_path=True)

    def _open(self, folder: Path) -> None:
        self._index = scann.scann_ops_pybind.load_searcher(str(folder))

    def _efforts(self) -> tuple[int, int]:
        return 1, self._lists

    def _search_with(self, effort: int, rescored: int) -> Search:
        return lambda queries: self._index.search_batched(queries, self._limit, rescored * self._limit, effort)[0]


class Faiss(Peer):
    """What the indexes of Faiss have in common."""

    #: The name of the effort in Faiss's `ParameterSpace`.
    effort_name: str

    def _train_and_save(self, index: faiss.Index, folder: Path) -> None:
        rows = self._vectors.rows
        index.train(rows[np.random.default_rng(1).permutation(len(rows))[: 40 * self._lists]])
        index.add(rows)
        faiss.write_index(index, str(folder / "index"))

    def _open(self, folder: Path) -> None:
        # The rows are added here, so that the kept file need not hold them again.
        self._codes = faiss.read_index(str(folder / "index"))
        self._rows = faiss.IndexFlat(self._codes.d, self._codes.metric_type)
        self._rows.add(self._vectors.rows)
        self._index = faiss.IndexRefine(self._codes, self._rows)

    def _search_with(self, effort: int, rescored: int) -> Search:
        faiss.ParameterSpace().set_index_parameters(self._index, f"{self.effort_name}={effort},k_factor_rf={rescored}")
        return lambda queries: self._index.search(queries, self._limit)[1]


class FaissLists(Faiss):
    """Lists with 4-bit product codes."""

    name, rescored, effort_name = "faiss-ivf", (4, 12, 36), "nprobe"

    def _build(self, folder: Path) -> None:
        dim = self._vectors.rows.shape[1]
        # A code stands for two dimensions.
        kind = f"IVF{self._lists},PQ{dim // 2 if dim % 2 == 0 else dim}x4fs"
        index = faiss.index_factory(dim, kind, faiss_metric(self._vectors))
        index.cp.niter, index.cp.min_points_per_centroid = 8, 1
        self._train_and_save(index, folder)

    def _efforts(self) -> tuple[int, int]:
        return 1, self._lists


class FaissGraph(Faiss):
    """A graph over 8-bit codes."""

    name, rescored, effort_name = "faiss-hnsw", (2,), "efSearch"

    def _build(self, folder: Path) -> None:
        index = faiss.index_factory(self._vectors.rows.shape[1], "HNSW16,SQ8", faiss_metric(self._vectors))
        index.hnsw.efConstruction = 100
        self._train_and_save(index, folder)


PEERS: dict[str, Callable[[Stored], Peer]] = {peer.name: peer for peer in (SymphonyQG, ScaNN, FaissLists, FaissGraph)}
#: Faiss's graph takes long to build, and is the fastest on none of the sets.
USUAL = [SymphonyQG.name, ScaNN.name, FaissLists.name]
