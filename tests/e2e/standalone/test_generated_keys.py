"""No generated key replaces a row that has brought its own."""

import pytest
from pymilvus import MilvusClient, MilvusException

pytestmark = pytest.mark.process


def test_given_keys_are_skipped_when_another_collection_brings_counting_to_them(start_server):
    client = MilvusClient(start_server().uri)
    for name in ("books", "other"):
        client.create_collection(name, dimension=2, auto_id=True, properties={"allow_insert_auto_id": "true"})

    def give(name, keys):
        client.insert(name, [{"id": key, "vector": [1, 1]} for key in keys])

    def generate(name):
        return list(client.insert(name, [{"vector": [1, 1]}] * 10)["ids"])

    give("books", range(2**52, 2**52 + 100))
    assert max(generate("books")) < 2**52
    give("other", [2**52 - 1])
    last = max(generate("books"))
    give("books", range(last + 1, last + 101))
    client.drop_collection_properties("books", ["auto_id.reserved"])
    generate("books")
    assert client.query("books", output_fields=["count(*)"], consistency_level="Strong")[0]["count(*)"] == 230

    # One collection does not use up the keys of all.
    give("books", [2**53 - 1])
    with pytest.raises(MilvusException, match="no key can be generated"):
        generate("books")
    assert max(generate("other")) < 2**53
