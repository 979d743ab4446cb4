"""What an index saves a search by lists of vectors."""

from __future__ import annotations

import statistics
import time
from collections.abc import Iterator
from typing import Any

import numpy as np
from container import Container
from growth import AMPLE, LIMIT, NAME, RECALL_MIN, flush
from pymilvus import DataType, MilvusClient
from pymilvus.client.embedding_list import EmbeddingList
from setup import Finding, Setup, case

# isort: split
import bulk
import token_sets

#: With so many neighbours to find, a scan is the server's choice.
SCAN: dict[str, object] = {"ef": 2**31 - 1}
SPEEDUP = 10


def fill(setup: Setup, container: Container, tokens: token_sets.Tokens) -> MilvusClient:
    """Stores and indexes the documents."""
    client = MilvusClient(container.uri)
    struct = client.create_struct_field_schema().add_field("v", DataType.FLOAT_VECTOR, dim=tokens.vectors.shape[1])
    schema = client.create_schema().add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("s", DataType.ARRAY, element_type=DataType.STRUCT, struct_schema=struct, max_capacity=4_096)
    index = client.prepare_index_params()
    index.add_index("s[v]", index_name="v", index_type=setup.index, metric_type="MAX_SIM_COSINE")
    client.create_collection(NAME, schema=schema, index_params=index, consistency_level="Strong")
    documents = tokens.documents()
    for first in range(0, len(documents), 200):
        bulk.insert_lists(client, NAME, first, documents[first : first + 200])
    flush(container, client)
    client.refresh_load(NAME)
    return client


def search(client: MilvusClient, query: np.ndarray, params: dict[str, object]) -> Any:
    """The hits of one query."""
    return client.search(NAME, [EmbeddingList(query)], limit=LIMIT, search_params={"params": params})[0]


def work(client: MilvusClient, queries: np.ndarray, params: dict[str, object]) -> str:
    """The distances of a search, and the methods of its segments."""
    explained = [search(client, query, params | {"explain": True})[0]["entity"]["$explain"] for query in queries]
    mean = statistics.mean(sum(segment["distances"] for segment in segments) for segments in explained)
    methods = sorted({segment["method"] for segments in explained for segment in segments})
    return f"{mean:,.0f} in {len(explained[0])} segments ({', '.join(methods)})"


def recall(found: list[list[int]], truth: list[np.ndarray]) -> float:
    """The share of the best documents that were found."""
    return statistics.mean(len(set(ids) & set(best.tolist())) / LIMIT for ids, best in zip(found, truth, strict=True))


def best(scores: np.ndarray) -> np.ndarray:
    """The documents with the highest scores, in any order."""
    return np.argpartition(scores, -LIMIT)[-LIMIT:]


@case
def max_sim(setup: Setup) -> Iterator[Finding]:
    """A search by 32 vectors among documents of 64, with an index and by an exact scan"""
    size = (setup.rows or setup.size(4_000, 20_000), setup.size(20, 200))
    tokens = token_sets.real(setup.data, *size) if setup.data else token_sets.synthetic(*size)
    queries, (vectors, dim) = tokens.queries, tokens.vectors.shape
    yield Finding("documents", f"{len(tokens.offsets) - 1:,} with {vectors:,} x {dim}; {len(queries)} queries")
    began = time.perf_counter()
    truth = [best(tokens.scores(query)) for query in queries]
    yield Finding("a scan by NumPy's BLAS", f"{(time.perf_counter() - began) / len(queries) * 1e3:.1f} ms elapsed")
    means = token_sets.unit(np.add.reduceat(tokens.vectors, tokens.offsets[:-1]))
    by_means = [best(means @ query.mean(axis=0)).tolist() for query in queries]
    yield Finding(f"one mean vector for each document: recall@{LIMIT}", f"{recall(by_means, truth):.3f}")

    with setup.container(setup.container_mib or AMPLE) as container:
        client = fill(setup, container, tokens)
        cpu = []
        for what, params in (("scan", SCAN), ("index", setup.search_params)):
            yield Finding(f"{what}: distances", work(client, queries[:10], params))
            before, began = container.cpu_seconds(), time.perf_counter()
            found = [[hit["id"] for hit in search(client, query, params)] for query in queries]
            elapsed = (time.perf_counter() - began) / len(queries) * 1e3
            cpu.append((container.cpu_seconds() - before) / len(queries) * 1e3)
            yield Finding(f"{what}: a search", f"{cpu[-1]:.1f} ms of CPU time, {elapsed:.1f} ms elapsed")
            share = recall(found, truth)
            yield Finding(f"{what}: recall@{LIMIT}", f"{share:.3f}", f"at least {RECALL_MIN}", share >= RECALL_MIN)
        ratio = cpu[0] / cpu[1]
        what = "CPU time of the scan over that with the index"
        yield Finding(what, f"{ratio:.1f} times", f"at least {SPEEDUP} times", ratio >= SPEEDUP, is_target=True)
