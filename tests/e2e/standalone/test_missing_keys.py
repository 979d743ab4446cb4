"""The property that gives filters on a missing JSON key the meaning of earlier versions of Milvus."""

from contextlib import closing

import pytest
from pymilvus import MilvusClient
from shell import Shell

pytestmark = pytest.mark.process

PROPERTY = "filter.missing_keys_differ"
#: What each filter finds without the property, and with it. Row 3 lacks the key, and in row 4 it is null.
FOUND = {
    "n != 1": ([2], [2, 3, 4]),
    "n not in [1, 7]": ([2], [2, 3, 4]),
    "n != 1 and n != 7 and n != 8": ([2], [2, 3, 4]),
    "not (n == 1)": ([2], [2, 3, 4]),
    "not (n > 1 or id == 4)": ([1], [1, 3]),
    "not (n != 1)": ([1], [1]),
    "n + 1 != 2": ([2], [2, 3, 4]),
    "n < 2": ([1], [1]),
}


@pytest.mark.parametrize("differ", [False, True])
def test_reads_deletes_and_copies_agree(server, start_server, client, name, differ):
    client.create_collection(
        name, dimension=2, consistency_level="Strong", properties={PROPERTY: True} if differ else {}
    )
    rows = [{"id": 1, "n": 1}, {"id": 2, "n": 2}, {"id": 3}, {"id": 4, "n": None}]
    client.insert(name, [row | {"vector": [1, 0]} for row in rows])
    target = Shell(start_server())
    assert (PROPERTY in target.text("copy", "--from", server.uri, "--collection", name)) == differ
    client.flush(name)
    with closing(MilvusClient(target.server.uri)) as copy:
        for text, found in FOUND.items():
            assert [row["id"] for row in copy.query(name, text)] == found[differ], text
            assert sorted(hit["id"] for hit in client.search(name, [[1, 0]], text)[0]) == found[differ], text
    assert client.delete(name, filter="n != 1")["delete_count"] == len(FOUND["n != 1"][differ])
