"""A field that is stored in 16 bits takes every index of a `FloatVector`, and its recall is measured."""

import re

import bulk
import numpy as np
import pytest
from indexes import wait_for_indexes
from pymilvus import MilvusClient
from rounded import VECTORS, check_rows, create, rows_of
from server import Server, wait_until

pytestmark = pytest.mark.process

INDEX_TYPES = (
    "AUTOINDEX FAISS FLAT HNSW HNSW_SQ HNSW_PQ HNSW_PRQ IVF_FLAT IVF_FLAT_CC IVF_SQ8 IVF_PQ IVF_RABITQ SCANN SCANN_DVR "
    "DISKANN AISAQ GPU_IVF_FLAT GPU_IVF_PQ GPU_CAGRA GPU_BRUTE_FORCE SVS_VAMANA SVS_VAMANA_LVQ SVS_VAMANA_LEANVEC"
)
PARAMS = {"FAISS": {"faiss_index_name": "HNSW16"}}


def recall(answers: list, queries: np.ndarray, rows: np.ndarray) -> float:
    """The share of the ten nearest 32-bit rows that were found."""
    best = np.argsort((rows.astype("d") ** 2).sum(axis=1) - 2 * queries.astype("d") @ rows.T)[:, :10]
    return float(np.mean([np.isin(true, hits.ids) for hits, true in zip(answers, best, strict=True)]))


@pytest.mark.parametrize("index_type", INDEX_TYPES.split())
def test_every_index_finds_the_nearest_rows(client: MilvusClient, name: str, index_type: str) -> None:
    create(client, name, index_type, **PARAMS.get(index_type, {}))
    client.insert(name, rows_of(range(1950)))
    client.flush(name)
    if index_type not in ("FLAT", "GPU_BRUTE_FORCE"):
        wait_for_indexes(client, name)
    answers = client.search(name, list(VECTORS[1950:]), limit=10, output_fields=["v"])
    assert recall(answers, VECTORS[1950:], VECTORS[:1950]) >= 0.93
    check_rows(answers[0], answers[0].ids)


@pytest.mark.parametrize("index_type", ["HNSW", "IVF_RABITQ"])
def test_live_recall_is_measured(server: Server, client: MilvusClient, name: str, index_type: str) -> None:
    random = np.random.default_rng(1)
    vectors = (random.normal(size=(100, 48))[random.integers(0, 100, 12_300)] + random.normal(size=(12_300, 48))) / 7
    rows, queries = vectors[:12_000].astype("f"), vectors[12_000:].astype("f")
    create(client, name, index_type, dim=48)
    bulk.insert(client, name, 0, rows)
    client.flush(name)
    wait_for_indexes(client, name)

    def is_indexed() -> bool:
        [[hit]] = client.search(name, list(queries[:1]), limit=1, search_params={"params": {"explain": True}})
        return all(work["method"] != "exact scan" for work in hit["entity"]["$explain"] if work["rows"])

    def measured() -> list[str]:
        assert recall(client.search(name, list(queries), limit=10), queries, rows) >= 0.93
        return re.findall(rf'^holdfast_collection_recall{{.*"{name}".*}} (\S+)$', server.get("/metrics")[1], re.M)

    wait_until("the index is searched", is_indexed)
    assert float(wait_until("the recall is measured", measured, timeout=100)[0]) >= 0.7
