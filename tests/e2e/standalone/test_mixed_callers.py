"""Each kind of queries reaches the recall target, whatever other callers send.

A seed draws the callers. `HOLDFAST_MIXES=40` tries that many seeds.
"""

import contextlib
import itertools
import os

import numpy as np
import pytest
import query_kinds
from pymilvus import MilvusClient
from query_kinds import GRAPH, KINDS, LIMIT, LISTS, SHOP, TENANTS, metric
from rest_client import Rest

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(600)]

TARGET, WINDOW = 0.98, 200
SEEDS = range(int(os.environ.get("HOLDFAST_MIXES", "2")))
REPEATED = ("one query", "one query with noise")
EASY, HARD = (*REPEATED, "stored rows", "new vectors"), ("new vectors", "means of rows", "harder tenant")


def draw_traffic(random) -> list[tuple[str, int]]:
    """Calls, each with its kind and its number of queries. One kind begins alone, and two others join it or replace it.
    The harder of those has 3 % to a half of the queries.
    """
    first, hard = random.choice(EASY), random.choice(HARD)
    frequent = random.choice([kind for kind in EASY if kind != hard])
    rare, batch = 300, random.choice([1, 4])
    between = random.choice([1, 9, 32, 32]) * batch
    calls = [(first, 25)] * random.integers(20, 60)
    for _ in range(rare // batch):
        others = [(frequent, min(between - at, 32)) for at in range(0, between, 32)]
        calls += [*others, (hard, batch)]
    return calls


@contextlib.contextmanager
def connections(server, random):
    """Gives each kind a function that searches: on a shared connection, on one of many, or on a new one."""
    clients = [
        MilvusClient(server.uri, dedicated=True, grpc_options={"grpc.use_local_subchannel_pool": 1}) for _ in range(70)
    ]
    in_turn = itertools.cycle(clients)

    def shared(queries, within):
        return query_kinds.search(clients[0], "c", queries, within)

    def many(queries, within):
        return query_kinds.search(next(in_turn), "c", queries, within)

    def short(queries, within):
        with contextlib.closing(Rest(server.uri)) as rest:
            request = {"collectionName": "c", "data": queries.tolist(), "limit": LIMIT}
            request["partitionNames"], request["filter"] = within
            return np.reshape([hit["id"] for hit in rest("entities/search", **request)], (-1, LIMIT)).tolist()

    try:
        yield {kind: random.choice([shared, shared, many, short]) for kind in KINDS}
    finally:
        for client in clients:
            client.close()


@pytest.mark.parametrize("seed", SEEDS)
def test_each_kind_of_queries_reaches_the_target_and_the_metric_shows_their_mean(start_server, seed):
    random, server = np.random.default_rng(seed), start_server()
    is_shared = seed % 4 >= 2
    with contextlib.closing(MilvusClient(server.uri)) as client:
        query_kinds.create(client, "c", (GRAPH, LISTS)[seed % 2], shared=is_shared)
    sent = {}
    with connections(server, random) as callers:
        for kind, count in draw_traffic(random):
            tenant, draw = KINDS[kind]
            queries = draw(random, count).astype("f")
            found = callers[kind](queries, query_kinds.scope(tenant, is_shared))
            sent.setdefault(kind, []).extend(zip(queries, found, strict=True))

    different = []
    for kind, answers in sent.items():
        queries, found = zip(*answers[: 1 if kind in REPEATED else None], strict=True)
        recalls = TENANTS[KINDS[kind][0]].recalls(np.array(queries), found)
        different.extend(recalls)
        # A target is a mean over different queries, so it promises nothing to a single one.
        if kind not in REPEATED:
            worst = np.convolve(recalls, np.ones(WINDOW) / WINDOW, "valid").min()
            print(f"{kind}: {len(recalls)} queries, recall {recalls.mean():.3f}, in the worst {WINDOW} {worst:.3f}")
            assert worst >= TARGET - 0.02 and recalls.mean() >= TARGET - 0.01, kind
    shown, effort = metric(server, "c", "recall"), metric(server, "c", "search_effort")
    print(f"the metrics show the recall {shown:.3f} of {np.mean(different):.3f}, and the effort {effort:.3f}")
    assert shown == pytest.approx(np.mean(different), abs=0.01)
    assert metric(server, "c", "recall_samples_total") <= len(different) + 10


@pytest.mark.parametrize("seed", SEEDS)
def test_each_kind_of_queries_reaches_the_target_right_after_a_merge(start_server, seed):
    random, server = np.random.default_rng(seed), start_server()
    is_shared = seed % 4 >= 2
    with contextlib.closing(MilvusClient(server.uri)) as client:
        query_kinds.create(client, "c", (GRAPH, LISTS)[seed % 2], shared=is_shared, flushes=2)
        for _ in range(40):
            query_kinds.search(client, "c", SHOP.stored(random, 25), query_kinds.scope("shop", is_shared))
        query_kinds.merge(client, "c")
    for kind in ("new vectors", "means of rows", "harder tenant"):
        tenant, draw = KINDS[kind]
        queries = draw(random, WINDOW).astype("f")
        with contextlib.closing(MilvusClient(server.uri)) as client:
            found = query_kinds.search(client, "c", queries, query_kinds.scope(tenant, is_shared))
        recall = TENANTS[tenant].recalls(queries, found).mean()
        print(f"{kind}: the first {WINDOW} queries after the merge have the recall {recall:.3f}")
        assert recall >= TARGET - 0.02, kind
