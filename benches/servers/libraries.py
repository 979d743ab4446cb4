"""Engines that run inside this process, with the operations of `clients`.

Only the time within a library's own call counts. It pays for no network and no request, and no client empties the
processor's caches between its searches.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
from clients import Client
from workload import EF_CONSTRUCTION, TAGS, M, Search, fields_of

RESCORED, BY_CODES = "rescored", "scores by codes"


class Library(Client):
    """A library with its files in `folder`."""

    #: Its name on PyPI.
    package: str
    #: The kinds of codes that it can search. The first is the default.
    quantizations: tuple[str, ...]
    lacks: tuple[str, ...] = ("exact", "vectors", "strong", "ping", "throughput", "inserts")
    may_return_fewer = True

    def __init__(self, folder: Path, quantization: str):
        self.folder, self.quantization = folder, quantization
        self.cpu_seconds = 0.0
        self._db: Any = None

    def close(self) -> None:
        if self._db is not None:
            self._db.close()

    def _timed(self, call: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
        before = time.process_time()
        result = call(*arguments, **named)
        self.cpu_seconds += time.process_time() - before
        return result


class Qdrant(Library):
    """Qdrant's engine, with one segment and its extra links for filters."""

    package = "qdrant-edge-py"
    quantizations = ("int8", "turbo4", "turbo8")
    modes = (BY_CODES, RESCORED)

    def create(self, rows: int, dim: int) -> None:
        import qdrant_edge as edge

        codes = {
            "int8": edge.ScalarQuantizationConfig(edge.ScalarType.Int8, 0.9999, True),
            "turbo4": edge.TurboQuantQuantizationConfig(True, edge.TurboQuantBitSize.Bits4),
            "turbo8": edge.TurboQuantQuantizationConfig(True, edge.TurboQuantBitSize.Bits8),
        }
        # It scans if the passing vectors are smaller than this: at 1 %, but not at 10 %.
        scanned_kib = max(rows * dim * 4 // 1024 // 12, 10)
        one_segment = edge.EdgeOptimizersConfig(default_segment_number=1, max_segment_size=2**30, indexing_threshold=1)
        config = edge.EdgeConfig(
            edge.EdgeVectorParams(dim, edge.Distance.Dot),
            hnsw_config=edge.HnswIndexConfig(M, EF_CONSTRUCTION, scanned_kib),
            quantization_config=codes[self.quantization],
            optimizers=one_segment,
            on_disk_payload=False,
            max_search_threads=1,
        )
        self.folder.mkdir()
        self._db = edge.EdgeShard.create(str(self.folder), config)
        for key, params in self.payload_indexes().items():
            self._db.update(edge.UpdateOperation.create_field_index(key, params))

    def payload_indexes(self) -> dict[str, Any]:
        import qdrant_edge as edge

        return {"tag": edge.IntegerIndexParams(lookup=False, range=True, enable_hnsw=True)}

    def payload(self, key: int) -> dict[str, Any]:
        return fields_of(key)

    def insert(self, first: int, vectors: np.ndarray) -> None:
        import qdrant_edge as edge

        points = [edge.Point(key, vector, self.payload(key)) for key, vector in enumerate(vectors.tolist(), first)]
        self._timed(self._db.update, edge.UpdateOperation.upsert_points(points))

    def index(self, params: dict[str, Any]) -> None:
        self._timed(self._db.optimize)
        self._timed(self._db.flush)

    def load(self) -> int:
        import qdrant_edge as edge

        self._db = edge.EdgeShard.load(str(self.folder))
        return self._db.info().indexed_vectors_count

    def search(self, search: Search, query: int, vectors: np.ndarray) -> list[list[int]]:
        import qdrant_edge as edge

        rescores, tags = self.mode == RESCORED, search.tags(query)
        oversampling = min(self._ef / search.limit, 3) if rescores else 1
        codes = edge.QuantizationSearchParams(rescore=rescores, oversampling=oversampling)
        in_range = edge.FieldCondition("tag", range=edge.RangeFloat(gte=tags.start, lt=tags.stop))
        named = {
            "limit": search.limit,
            "params": edge.SearchParams(self._ef, quantization=codes),
            "filter": edge.Filter(must=[in_range]) if search.percent < 100 else None,
            "with_payload": search.with_fields,
        }
        nearest = [edge.Query.Nearest(vector) for vector in vectors.tolist()]
        if len(nearest) == 1:
            found = [self._timed(self._db.search, edge.SearchRequest(query=nearest[0], **named))]
        else:
            batch = edge.QueryBatchRequest([edge.QueryRequest(query=one, **named) for one in nearest])
            found = self._timed(self._db.query_batch, batch)
        return [[hit.id for hit in hits] for hits in found]


class Zvec(Library):
    """zvec, opened for reading only. Its fastest call returns the numbers of rows, which are the keys here."""

    package = "zvec"
    quantizations = ("int8", "int4", "fp16")
    modes = (BY_CODES, RESCORED)

    def create(self, rows: int, dim: int) -> None:
        zvec = _zvec()
        codes = getattr(zvec.QuantizeType, self.quantization.upper())
        graph = zvec.HnswIndexParam(zvec.MetricType.IP, M, EF_CONSTRUCTION, codes, use_contiguous_memory=True)
        vector = zvec.VectorSchema("v", zvec.DataType.VECTOR_FP32, dim, index_param=graph)
        tag = zvec.FieldSchema("tag", zvec.DataType.INT64, index_param=zvec.InvertIndexParam(True))
        text = zvec.FieldSchema("text", zvec.DataType.STRING)
        self._db = zvec.create_and_open(str(self.folder), zvec.CollectionSchema("bench", [tag, text], vector))

    def insert(self, first: int, vectors: np.ndarray) -> None:
        rows = enumerate(vectors.tolist(), first)
        documents = [_zvec().Doc(str(key), vectors={"v": vector}, fields=fields_of(key)) for key, vector in rows]
        self._timed(self._db.insert, documents)

    def index(self, params: dict[str, Any]) -> None:
        self._timed(self._db.optimize)
        self._timed(self._db.flush)

    def load(self) -> int:
        self._db = _zvec().open(str(self.folder), _zvec().CollectionOption(read_only=True))
        return self._db.stats.doc_count

    def search(self, search: Search, query: int, vectors: np.ndarray) -> list[list[int]]:
        effort = _zvec().HnswQueryParam(self._ef, is_using_refiner=self.mode == RESCORED)
        queries = [_zvec().Query("v", vector=vector, param=effort) for vector in vectors]
        named = {"topk": search.limit, "filter": search.filter(query) or None}
        if search.with_fields:
            found = [self._timed(self._db.query, one, output_fields=["tag", "text"], **named) for one in queries]
            return [[int(hit.id) for hit in hits] for hits in found]
        found = self._timed(lambda: [self._db.query_internal_ids(one, return_scores=True, **named) for one in queries])
        return [numbers.tolist() for numbers, _ in found]


class InMemory(Library):
    """A library that takes all vectors at once, and has no fields."""

    def close(self) -> None:
        self._db = None

    def create(self, rows: int, dim: int) -> None:
        self.folder.mkdir()
        self._vectors = np.empty((rows, dim), np.float32)

    def insert(self, first: int, vectors: np.ndarray) -> None:
        self._vectors[first : first + len(vectors)] = vectors


class Faiss(InMemory):
    """A graph over 8-bit codes, or lists with 4-bit or 1-bit codes. A filter is given to it as a finished bitmap."""

    package = "faiss-cpu"
    quantizations = ("pq4", "sq8", "rabitq")
    lacks = (*Library.lacks, "fields")

    def __init__(self, folder: Path, quantization: str):
        super().__init__(folder, quantization)
        self.has_lists = quantization != "sq8"
        self.modes = (f"{RESCORED} x 2", f"{RESCORED} x 4") if self.has_lists else (BY_CODES,)

    def index(self, params: dict[str, Any]) -> None:
        import faiss

        rows, dim = self._vectors.shape
        lists = f"IVF{2 * round(rows**0.5)}"
        kinds = {"sq8": f"HNSW{M},SQ8", "pq4": f"{lists},PQ{dim // 2}x4fs,RFlat", "rabitq": f"{lists},RaBitQfs,RFlat"}
        index: Any = faiss.index_factory(dim, kinds[self.quantization], faiss.METRIC_INNER_PRODUCT)
        if not self.has_lists:
            index.hnsw.efConstruction = EF_CONSTRUCTION
        self._timed(index.train, self._vectors)
        self._timed(index.add, self._vectors)
        faiss.write_index(index, str(self.folder / "index"))

    def load(self) -> int:
        import faiss

        self._db = faiss.read_index(str(self.folder / "index"))
        self._bitmaps: dict[range, np.ndarray] = {}
        return self._db.ntotal

    def search(self, search: Search, query: int, vectors: np.ndarray) -> list[list[int]]:
        import faiss

        named: dict[str, Any] = {"nprobe" if self.has_lists else "efSearch": self._ef}
        if search.percent < 100:
            if (tags := search.tags(query)) not in self._bitmaps:
                self._bitmaps[tags] = np.packbits(np.isin(np.arange(self._db.ntotal) % TAGS, tags), bitorder="little")
            named["sel"] = faiss.IDSelectorBitmap(self._bitmaps[tags])
        effort: Any = (faiss.SearchParametersIVF if self.has_lists else faiss.SearchParametersHNSW)(**named)
        if self.has_lists:
            effort = faiss.IndexRefineSearchParameters(k_factor=int(self.mode.split()[-1]), base_index_params=effort)
        _, found = self._timed(self._db.search, vectors, search.limit, params=effort)
        return [keys[keys >= 0].tolist() for keys in found]


class NumPy(InMemory):
    """Exact search: a matrix product, and a selection of the best."""

    package = "numpy"
    quantizations = ("float32",)

    def takes_part(self, case: str) -> bool:
        return case == "exact"

    def index(self, params: dict[str, Any]) -> None:
        np.save(self.folder / "vectors.npy", self._vectors)

    def load(self) -> int:
        self._vectors = np.load(self.folder / "vectors.npy")
        return len(self._vectors)

    def search(self, search: Search, query: int, vectors: np.ndarray) -> list[list[int]]:
        best = self._timed(lambda: np.argpartition(vectors @ self._vectors.T, -search.limit))
        return best[:, -search.limit :].tolist()


LIBRARIES: dict[str, type[Library]] = {"qdrant": Qdrant, "zvec": Zvec, "faiss": Faiss, "numpy": NumPy}


@functools.cache
def _zvec() -> Any:
    import zvec

    zvec.init(query_threads=1, log_level=zvec.LogLevel.ERROR)
    return zvec
