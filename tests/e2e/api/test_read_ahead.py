"""The pages of a search iterator that come from hits which an earlier page has found ahead."""

import pytest
from server import wait_until

ROWS = 300
ORIGIN = [[0, 0, 0, 0]]


def insert(client, name, keys):
    """Inserts rows whose distance from the origin is the square of their key."""
    client.insert(name, [{"id": key, "vector": [key, 0, 0, 0], "n": -key} for key in keys])


def remaining_keys(iterator):
    keys = []
    while page := iterator.next():
        assert [(hit["distance"], hit["n"]) for hit in page] == [(key**2, -key) for key in page.ids()]
        keys += page.ids()
    return keys


def iterate(client, name, **options):
    return client.search_iterator(name, ORIGIN, batch_size=20, output_fields=["n"], **options)


@pytest.mark.process
def test_five_pages_of_flushed_rows_search_their_segment_once(server, client, simple):
    insert(client, simple, range(ROWS))
    client.flush(simple)

    def searches_once():
        before = server.metric("holdfast_query_node_searched_segments_total")
        assert remaining_keys(iterate(client, simple, limit=100)) == list(range(100))
        return server.metric("holdfast_query_node_searched_segments_total") == before + 1

    # The segments may still change right after the flush.
    wait_until("an iterator searches once", searches_once)


@pytest.mark.parametrize("batch", [1_000, 1_100])
def test_long_pages_are_full(client, simple, batch):
    insert(client, simple, range(3_500))
    client.flush(simple)
    iterator = client.search_iterator(simple, ORIGIN, batch_size=batch, output_fields=["n"])
    assert iterator.next().ids() == list(range(batch))
    assert remaining_keys(iterator) == list(range(batch, 3_500))


def test_pages_follow_rows_that_a_merge_moves(client, simple):
    for first in (0, 1):
        insert(client, simple, range(first, ROWS, 2))
        client.flush(simple)
    iterator = iterate(client, simple)
    first_page = iterator.next().ids()
    client.compact(simple)
    wait_until("the merged segment is served", lambda: len(client.list_loaded_segments(simple)) == 1)
    assert first_page + remaining_keys(iterator) == list(range(ROWS))


def test_rows_that_expire_between_pages_are_left_out(client, simple):
    client.alter_collection_properties(simple, {"collection.ttl.seconds": "2"})
    insert(client, simple, range(ROWS))
    client.flush(simple)
    iterator = iterate(client, simple)
    iterator.next()
    wait_until("the rows expire", lambda: not client.search(simple, ORIGIN)[0])
    assert remaining_keys(iterator) == []


def test_iterators_at_one_timestamp_keep_their_own_ranges(client, simple):
    insert(client, simple, range(ROWS))
    client.flush(simple)
    timestamp = client.search(simple, ORIGIN, iterator=True).get_session_ts()
    assert timestamp > 0
    for start, end in [(50, 200), (0, 200), (10, 40), (0, 70), (0, 30), (5, 90)]:
        within = {"params": {"range_filter": start**2, "radius": end**2}}
        iterator = iterate(client, simple, search_params=within, guarantee_timestamp=timestamp)
        assert remaining_keys(iterator) == list(range(start, end))
        # This one leaves the hits of its first pages for the next range.
        iterate(client, simple, search_params=within, guarantee_timestamp=timestamp)
