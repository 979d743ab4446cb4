"""The life of a collection through the ORM and the MilvusClient of pymilvus 2.4. The argument is the server's URI."""

import sys

from pymilvus import (
    AnnSearchRequest,
    Collection,
    CollectionSchema,
    DataType,
    FieldSchema,
    MilvusClient,
    RRFRanker,
    connections,
    utility,
)

connections.connect(uri=sys.argv[1])
fields = [
    FieldSchema("id", DataType.INT64, is_primary=True),
    FieldSchema("tags", DataType.ARRAY, element_type=DataType.INT64, max_capacity=2),
    FieldSchema("dense", DataType.FLOAT_VECTOR, dim=2),
    FieldSchema("sparse", DataType.SPARSE_FLOAT_VECTOR),
]
books = Collection("old_client", CollectionSchema(fields, enable_dynamic_field=True), consistency_level="Strong")
rows = [{"id": n, "tags": [n % 2], "dense": [n, 0.0], "sparse": {n: 1.0}, "year": 1900 + n} for n in range(50)]
assert books.insert(rows).insert_count == 50
books.flush()
books.create_index("dense", {"index_type": "HNSW", "metric_type": "L2", "params": {"M": 8, "efConstruction": 64}})
books.create_index("sparse", {"index_type": "SPARSE_INVERTED_INDEX", "metric_type": "IP"})
books.load()
assert books.search([[7.2, 0]], "dense", {}, 2, "array_contains(tags, 0)")[0].ids == [8, 6]
both = [AnnSearchRequest([[7.2, 0]], "dense", {}, 3), AnnSearchRequest([{6: 1.0}], "sparse", {}, 3)]
assert books.hybrid_search(both, RRFRanker(), 1)[0].ids == [6]
books.upsert([rows[0] | {"year": 1800}])
assert books.delete("year >= 1940").delete_count == 10
assert [row["id"] for page in iter(books.query_iterator(7).next, []) for row in page] == list(range(40))
client = MilvusClient(sys.argv[1])
assert client.get("old_client", 0)[0]["year"] == 1800
client.drop_collection("old_client")
assert not utility.has_collection("old_client")
