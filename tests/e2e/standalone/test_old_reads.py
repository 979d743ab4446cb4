"""Reads at an older timestamp while rows are changed, deleted and merged. They show every row of that time, or are
refused.
"""

import pytest
from expect import PARAMETER, refused
from pymilvus import DataType, MilvusClient
from server import wait_until
from simple_collection import simple_rows

IDS = range(600)
#: The next merge drops deleted rows, unless an iterator needs them.
ENV = {"HOLDFAST_COORDINATOR__DEAD_ROWS_RETENTION": "0s"}


def start(start_server, **env):
    """A client of a server for this test, with a collection `c` of flushed rows."""
    client = MilvusClient(start_server(env={**ENV, **env}).uri)
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=4)
    schema.add_field("n", DataType.INT64)
    index = client.prepare_index_params()
    index.add_index("vector", index_type="FLAT", metric_type="L2")
    client.create_collection("c", schema=schema, index_params=index, consistency_level="Strong")
    client.insert("c", simple_rows(IDS))
    client.flush("c")
    return client


def change_and_merge(client):
    """Changes every other row and deletes every fifth. Returns when all rows are merged and served as one segment."""
    client.upsert("c", [{**row, "n": -1} for row in simple_rows(IDS[::2])])
    client.delete("c", ids=list(IDS[::5]))
    client.flush("c")
    job = client.compact("c")
    wait_until("the rows are merged", lambda: client.get_compaction_state(job) == "Completed")

    def served():
        stored = {s.segment_id for s in client.list_persistent_segments("c")}
        return len(stored) == 1 and {s.segment_id for s in client.list_loaded_segments("c")} == stored

    wait_until("the merged segment is served", served)


def rest_of(iterator):
    rows = []
    while page := iterator.next():
        rows.extend(page)
    return rows


def iterators(client, **options):
    """A query iterator and a search iterator, each with its first page."""
    query = client.query_iterator("c", batch_size=100, output_fields=["n"], **options)
    search = client.search_iterator(
        "c", [[0.0, 1.0, 0.5, 0.0]], batch_size=100, search_params={"metric_type": "L2"}, output_fields=["n"]
    )
    return (query, list(query.next())), (search, list(search.next()))


@pytest.mark.process
def test_an_iterator_in_use_keeps_the_rows_that_it_reads(start_server, tmp_path):
    client = start(start_server)
    checkpoint = str(tmp_path / "checkpoint")
    (query, rows), (search, hits) = iterators(client, iterator_cp_file=checkpoint)
    change_and_merge(client)
    resumed = client.query_iterator("c", batch_size=100, output_fields=["n"], iterator_cp_file=checkpoint)
    assert [r["id"] for r in rest_of(resumed)] == list(IDS[100:]), "it must continue after the first page"
    rows += rest_of(query)
    assert [(r["id"], r["n"]) for r in rows] == [(i, i * 10) for i in IDS]
    hits += rest_of(search)
    assert [(h["id"], h["entity"]["n"]) for h in hits] == [(i, i * 10) for i in IDS]
    alive = client.query("c", filter="n == -1", output_fields=["count(*)"])[0]["count(*)"]
    assert alive == len([i for i in IDS[::2] if i % 5])


@pytest.mark.process
def test_an_iterator_whose_rows_are_gone_is_refused(start_server):
    client = start(start_server, HOLDFAST_COORDINATOR__ITERATOR_AGE_MAX="0s")
    opened = iterators(client)
    change_and_merge(client)
    for iterator, _ in opened:
        with refused(PARAMETER, "snapshot too old.*gone.*dead_rows_retention"):
            iterator.next()
    (query, rows), (search, hits) = iterators(client)
    expect = {i: -1 if i % 2 == 0 else i * 10 for i in IDS if i % 5}
    assert {r["id"]: r["n"] for r in rows + rest_of(query)} == expect
    assert {h["id"]: h["entity"]["n"] for h in hits + rest_of(search)} == expect


def test_an_iterator_over_truncated_rows_is_refused(client, simple):
    client.insert(simple, simple_rows(range(2_000)))
    client.flush(simple)
    iterator = client.query_iterator(simple, batch_size=1, output_fields=["n"])
    assert len(iterator.next()) == 1
    client.truncate_collection(simple)
    # In a cluster, query-nodes may serve the old rows for a moment. Until then, pages are right.
    with refused(PARAMETER, "truncat"):
        for key in range(1, 2_000):
            assert [row["id"] for row in iterator.next()] == [key]
