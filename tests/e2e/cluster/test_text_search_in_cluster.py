"""BM25 scores are the same on every replica, and after a take-over."""

import random

import pytest
from cluster import SEPARATE_ROLES, run_cluster
from pymilvus import (
    MilvusClient,
)
from text_collection import check, make, random_text, row


@pytest.fixture
def cluster(tmp_path, _servers):
    with run_cluster(tmp_path, SEPARATE_ROLES, _servers) as running:
        yield running


@pytest.mark.process
@pytest.mark.slow
@pytest.mark.timeout(240)
def test_every_replica_and_every_new_owner_gives_the_same_scores(cluster):
    clients = [MilvusClient(proxy.uri) for proxy in cluster.with_role("proxy")]
    one, other = clients
    make(one, "c", shards=2)
    one.release_collection("c")
    one.load_collection("c", replica_number=2)
    rng = random.Random(9)
    texts = {key: random_text(rng) for key in range(400)}

    def write(keys):
        other.upsert("c", [row(key, texts[key]) for key in keys])

    def check_all():
        for client in clients * 4:
            check(client, "c", texts)

    write(range(300))
    one.flush("c")
    write(range(300, 400))
    check_all()
    for key in range(0, 400, 3):
        del texts[key]
    other.delete("c", ids=list(range(0, 400, 3)))
    check_all()
    for victim in (cluster.owner(0), cluster["query-1"]):
        victim.kill9()
        check_all()
        texts[1] = f"{texts[1]} olive olive"
        write([1])
        check_all()
    cluster.start_missing()
    check_all()
    for client in clients:
        client.close()
