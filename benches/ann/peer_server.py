"""One peer that comes as a Python package, behind the protocol that engines.py describes.

Each call searches all queries at once where the package can do that, so that Python's own time hardly counts.
"""

from __future__ import annotations

import json
import os
import sys
import time
from pathlib import Path
from typing import Any

os.environ["OMP_NUM_THREADS"] = "1"  # before the packages read it

import numpy as np


class Peer:
    """What each peer does. `rows` are the vectors of the set."""

    def __init__(self, index: Path, metric: str, dim: int, m: int, ef_construction: int) -> None:
        self.path, self.metric, self.dim, self.m, self.ef_construction = index, metric, dim, m, ef_construction

    def build(self, rows: np.ndarray) -> float:
        """Builds and saves the index. Returns the CPU time of building."""
        raise NotImplementedError

    def load(self, folder: Path) -> None:
        """Opens the saved index."""
        raise NotImplementedError

    def search(self, queries: np.ndarray, ef: int, top_k: int, passes: np.ndarray | None) -> np.ndarray:
        """The rows found, a row per query. `passes` has a byte per row of the set."""
        raise NotImplementedError


class SymphonyQg(Peer):
    """SymphonyQG: 1-bit codes of a row's neighbours beside their ids (arXiv:2411.12229)."""

    def build(self, rows: np.ndarray) -> float:
        import rabitqlib

        started = time.process_time()
        index = rabitqlib.SymqgIndex(
            self.dim,
            nbits=32,
            max_degree=2 * self.m,
            ef_construction=self.ef_construction,
            metric="ip" if self.metric == "ip" else "l2",
            seed=7,
        )
        index.add(rows, num_threads=1)
        spent = time.process_time() - started
        index.save(str(self.path))
        return spent

    def load(self, folder: Path) -> None:
        import rabitqlib

        self.index = rabitqlib.SymqgIndex.load(str(self.path))

    def search(self, queries: np.ndarray, ef: int, top_k: int, passes: np.ndarray | None) -> np.ndarray:
        return self.index.search(queries, top_k, ef, num_threads=1)[0]


class Glass(Peer):
    """Glass: an HNSW graph that is walked by 8-bit codes. By L2, which gives rows of length one the same order as inner
    products."""

    def build(self, rows: np.ndarray) -> float:
        import glass

        glass.set_num_threads(1)
        started = time.process_time()
        graph = glass.Index("HNSW", "L2", quant="SQ8U", R=2 * self.m, L=self.ef_construction).build(rows)
        spent = time.process_time() - started
        graph.save(str(self.path))
        return spent

    def load(self, folder: Path) -> None:
        import glass

        glass.set_num_threads(1)
        self.rows = np.fromfile(folder / "base.f32", dtype="<f4").reshape(-1, self.dim)
        self.searcher = glass.Searcher(glass.Graph(str(self.path)), self.rows, "L2", "SQ8U", "FP16")
        self.searcher.set_ef(32)
        self.searcher.optimize(1)

    def search(self, queries: np.ndarray, ef: int, top_k: int, passes: np.ndarray | None) -> np.ndarray:
        self.searcher.set_ef(ef)
        return np.asarray(self.searcher.batch_search(queries, top_k, 1)[0]).reshape(len(queries), -1)


class Faiss(Peer):
    """The HNSW index of Faiss, over full vectors."""

    def build(self, rows: np.ndarray) -> float:
        import faiss

        faiss.omp_set_num_threads(1)
        metric = faiss.METRIC_INNER_PRODUCT if self.metric == "ip" else faiss.METRIC_L2
        index = faiss.IndexHNSWFlat(self.dim, self.m, metric)
        index.hnsw.efConstruction = self.ef_construction
        started = time.process_time()
        index.add(rows)
        spent = time.process_time() - started
        faiss.write_index(index, str(self.path))
        return spent

    def load(self, folder: Path) -> None:
        import faiss

        faiss.omp_set_num_threads(1)
        self.index = faiss.read_index(str(self.path))

    def search(self, queries: np.ndarray, ef: int, top_k: int, passes: np.ndarray | None) -> np.ndarray:
        import faiss

        options = faiss.SearchParametersHNSW(efSearch=ef)
        if passes is not None:
            options.sel = faiss.IDSelectorBitmap(np.packbits(passes, bitorder="little"))
        return self.index.search(queries, top_k, params=options)[1]


class Qdrant(Peer):
    """Qdrant's engine inside this process, with 8-bit codes in memory."""

    def settings(self) -> Any:
        import qdrant_edge as edge

        return edge.EdgeConfig(
            vectors=edge.EdgeVectorParams(
                size=self.dim, distance=edge.Distance.Dot if self.metric == "ip" else edge.Distance.Euclid
            ),
            hnsw_config=edge.HnswIndexConfig(
                m=self.m, ef_construct=self.ef_construction, full_scan_threshold=10, max_indexing_threads=1
            ),
            quantization_config=edge.ScalarQuantizationConfig(
                type=edge.ScalarType.Int8, quantile=0.9999, always_ram=True
            ),
            optimizers=edge.EdgeOptimizersConfig(default_segment_number=1, indexing_threshold=100),
            max_search_threads=1,
        )

    def build(self, rows: np.ndarray) -> float:
        import qdrant_edge as edge

        self.path.mkdir(parents=True)
        shard = edge.EdgeShard.create(str(self.path), self.settings())
        for start in range(0, len(rows), 2000):
            part = rows[start : start + 2000]
            points = [edge.Point(start + i, row.tolist()) for i, row in enumerate(part)]
            shard.update(edge.UpdateOperation.upsert_points(points))
        started = time.process_time()
        shard.optimize()
        spent = time.process_time() - started
        shard.flush()
        shard.close()
        return spent

    def load(self, folder: Path) -> None:
        import qdrant_edge as edge

        self.index = edge.EdgeShard.load(str(self.path))

    def search(self, queries: np.ndarray, ef: int, top_k: int, passes: np.ndarray | None) -> np.ndarray:
        import qdrant_edge as edge

        options = edge.SearchParams(hnsw_ef=ef, quantization=edge.QuantizationSearchParams(rescore=True))
        found = np.full((len(queries), top_k), -1, np.int64)
        for i, query in enumerate(queries.tolist()):
            request = edge.SearchRequest(query=edge.Query.Nearest(query), limit=top_k, params=options)
            hits = [hit.id for hit in self.index.search(request)]
            found[i, : len(hits)] = hits
        return found


PEERS = {"symphonyqg": SymphonyQg, "glass": Glass, "faiss": Faiss, "qdrant": Qdrant}


def resident_mib() -> float:
    """Memory of this process."""
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE") / 2**20


def main() -> None:
    name, mode, path, index, metric, *numbers = sys.argv[1:]
    folder = Path(path)
    # Some packages print to standard output. Only the answers may go there.
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)

    def answer(**values: Any) -> None:
        print(json.dumps(values), file=answers, flush=True)

    dim, m, ef_construction = map(int, numbers)
    peer = PEERS[name](Path(index), metric, dim, m, ef_construction)
    if mode == "build":
        rows = np.fromfile(folder / "base.f32", dtype="<f4").reshape(-1, dim)
        answer(cpu_seconds=peer.build(rows))
        return
    queries = np.fromfile(folder / "queries.f32", dtype="<f4").reshape(-1, dim)
    before = resident_mib()
    peer.load(folder)
    answer(memory_mib=resident_mib() - before)
    for line in sys.stdin:
        ef, top_k, passing = line.split()
        passes = None if passing == "100" else np.fromfile(folder / f"filter_{passing}.u8", dtype=np.uint8)
        started = time.process_time()
        found = peer.search(queries, int(ef), int(top_k), passes)
        spent = time.process_time() - started
        answer(cpu_seconds=spent, found=np.asarray(found)[:, : int(top_k)].astype(np.int64).ravel().tolist())


if __name__ == "__main__":
    main()
