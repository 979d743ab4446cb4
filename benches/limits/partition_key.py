"""What a partition key adds to a search, and what it saves one that filters on it."""

from __future__ import annotations

import statistics
from collections.abc import Iterator

import numpy as np
from container import Container
from growth import AMPLE, NAME, Searches, flush, in_turns, nearest, vectors_of
from pymilvus import DataType, MilvusClient
from setup import Finding, Setup, case, target

# isort: split
import bulk

TENANTS = 100


def fill(setup: Setup, container: Container, base: np.ndarray, has_key: bool) -> None:
    """Stores and indexes the rows. Row `i` belongs to the tenant `i % TENANTS`, in the field `t`."""
    client = MilvusClient(container.uri)
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=base.shape[1])
    schema.add_field("t", DataType.VARCHAR, max_length=8, is_partition_key=has_key)
    index = client.prepare_index_params()
    index.add_index("v", index_type=setup.index, metric_type="COSINE")
    client.create_collection(NAME, schema=schema, index_params=index, consistency_level="Strong")
    for first in range(0, len(base), 1_000):
        vectors = base[first : first + 1_000]
        bulk.insert(client, NAME, first, vectors, [str((first + i) % TENANTS) for i in range(len(vectors))])
    flush(container, client)


def distances(searches: Searches, what: str) -> Finding:
    """How many distances a search computes or estimates, and in how many segments."""
    client = MilvusClient(searches.container.uri)
    params = {"params": searches.setup.search_params | {"explain": True}}
    answers = (client.search(NAME, [q], searches.filter, search_params=params) for q in searches.queries[:50])
    work = [answer[0][0]["entity"]["$explain"] for answer in answers]
    mean = statistics.mean(sum(segment["distances"] for segment in segments) for segments in work)
    return Finding(f"{what}: distances", f"{mean:,.0f} in {len(work[0])} segments")


@case
def partition_key(setup: Setup) -> Iterator[Finding]:
    """A search of a collection with a partition key over one without, unfiltered and for one tenant"""
    base, queries = vectors_of(setup, setup.rows or setup.size(24_000, 160_000), 384, real=True)
    yield Finding("rows", f"{len(base):,} x {base.shape[1]} of {TENANTS} tenants")
    with setup.container(AMPLE) as plain, setup.container(AMPLE) as keyed:
        fill(setup, plain, base, has_key=False)
        fill(setup, keyed, base, has_key=True)
        for scope, condition, step, most in (("all rows", "", 1, 1.5), ("one tenant", 't == "0"', TENANTS, 1)):
            truth = nearest(base[::step], queries) * step
            both = {
                f"{scope}, no key": Searches(setup, plain, queries, condition),
                f"{scope}, partition key": Searches(setup, keyed, queries, condition),
            }
            for what, searches in both.items():
                yield searches.recall(what, truth)
                yield distances(searches, what)
            ratio = in_turns(*both.values())
            for what, searches in both.items():
                yield searches.cost(what)
            yield target(f"{scope}: CPU time with the key over that without", ratio, most, "times")
