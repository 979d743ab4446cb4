"""A collection of products, and a model that applies the same updates to dictionaries."""

from __future__ import annotations

import copy
import random
from collections import Counter

from pymilvus import DataType, MilvusClient
from rest_rows import call

WORDS = ["red", "green", "blue", "small", "large"]
#: Filters, each with what it means for a row of the model.
FILTERS = {
    "price < 30": lambda row: row["price"] is not None and row["price"] < 30,
    "price is null": lambda row: row["price"] is None,
    "stock > 5 and shelf == 2": lambda row: row["stock"] > 5 and row["shelf"] == 2,
    "shelf in [0, 3]": lambda row: row["shelf"] in (0, 3),
    "array_contains(tags, 'blue')": lambda row: "blue" in row["tags"],
    "text_match(title, 'red')": lambda row: "red" in row["title"].split(),
    "phrase_match(title, 'small green')": lambda row: "small green" in row["title"],
    "title like 'large%'": lambda row: row["title"].startswith("large"),
    "details['size'] >= 3": lambda row: row["details"]["size"] >= 3,
    "views > 2": lambda row: row.get("views", 0) > 2,
    "not exists color": lambda row: "color" not in row,
}


class Products:
    """`rows` is the model. Updates go to `server` over REST."""

    def __init__(
        self, server, client: MilvusClient, name: str, *, indexed: bool = False, database: str = "", **options
    ):
        self.server, self.client, self.name, self.database = server, client, name, database
        self.rows: dict[int, dict] = {}
        self.chance = random.Random(7)
        schema = client.create_schema(enable_dynamic_field=True)
        schema.add_field("id", DataType.INT64, is_primary=True)
        schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
        schema.add_field("price", DataType.DOUBLE, nullable=True)
        schema.add_field("stock", DataType.INT16)
        schema.add_field("shelf", DataType.INT64)
        schema.add_field("title", DataType.VARCHAR, max_length=60, enable_analyzer=True, enable_match=True)
        schema.add_field("tags", DataType.ARRAY, element_type=DataType.VARCHAR, max_capacity=64, max_length=20)
        schema.add_field("details", DataType.JSON)
        indexes = client.prepare_index_params("vector", index_type="HNSW", metric_type="L2")
        for field, kind in {"price": "STL_SORT", "shelf": "BITMAP", "tags": "INVERTED"}.items() if indexed else ():
            indexes.add_index(field, index_type=kind)
        client.create_collection(name, schema=schema, index_params=indexes, consistency_level="Strong", **options)

    def values(self) -> dict:
        """Random values for all fields that can be updated."""
        draw = self.chance
        return {
            "price": draw.choice([None, *map(float, range(0, 100, 7))]),
            "stock": draw.randrange(10),
            "shelf": draw.randrange(5),
            "title": " ".join(draw.choices(WORDS, k=3)),
            "tags": draw.sample(WORDS, 2),
            "details": {"size": draw.randrange(6)},
            "color": draw.choice(WORDS),
        }

    def put(self, keys, **options) -> None:
        rows = [{"id": key, "vector": [float(key), 0.0], **self.values()} for key in keys]
        self.client.upsert(self.name, rows, **options)
        self.rows |= {row["id"]: row for row in rows}

    def delete(self, keys: list[int]) -> None:
        self.client.delete(self.name, ids=keys)
        self.rows = {key: row for key, row in self.rows.items() if key not in keys}

    def send(self, **request) -> dict:
        return call(self.server, "entities/update", dbName=self.database, collectionName=self.name, **request)

    def update(self, **request) -> dict:
        """Sends an update whose filter is one of `FILTERS`, and applies it to the model."""
        answer = self.send(**request)
        passes = FILTERS.get(request.get("filter"), lambda _: True)
        chosen = [self.rows[key] for key in set(request.get("id", self.rows)) & self.rows.keys()]
        chosen = list(filter(passes, chosen))
        assert answer["updateCount"] == len(chosen), request
        for row in chosen:
            row |= request.get("set", {})
            row |= {field: (row.get(field) or 0) + by for field, by in request.get("increment", {}).items()}
            row |= {field: row.get(field, []) + more for field, more in request.get("append", {}).items()}
            row |= {
                field: [it for it in row[field] if it not in out] for field, out in request.get("remove", {}).items()
            }
            for field in request.get("unset", ()):
                row.pop(field, None)
            row.setdefault("price", None)
        return answer

    def change(self, steps: int) -> None:
        """Makes random updates, partial upserts, upserts and deletes."""
        draw = self.chance
        for _ in range(steps):
            keys = draw.sample(range(max(self.rows) + 2), draw.choice([1, 10, len(self.rows) // 3]))
            values = dict(draw.sample(sorted(self.values().items()), draw.randint(1, 3)))
            rows = draw.choice(
                [{"id": keys}, {"filter": draw.choice(list(FILTERS))}, {"id": keys, "filter": "price < 30"}]
            )
            match draw.randrange(9):
                case 0:
                    self.put(keys[:10])
                case 1:
                    self.delete(keys[:5])
                case 2:
                    changed = [
                        {"id": key} | {it: self.values()[it] for it in values} for key in keys if key in self.rows
                    ]
                    self.client.upsert(self.name, changed, partial_update=True)
                    for row in changed:
                        self.rows[row["id"]] |= row
                case 3:
                    self.update(**rows, increment={"stock": draw.choice([-1, 2]), "price": 0.5, "views": 1})
                case 4:
                    self.update(**rows, **{draw.choice(["append", "remove"]): {"tags": draw.sample(WORDS, 2)}})
                case 5:
                    self.update(**rows, unset=[draw.choice(["color", "price", "views"])])
                case _:
                    self.update(**rows, set=values)

    def copy(self) -> dict[int, dict]:
        return copy.deepcopy(self.rows)

    def check(self, name: str | None = None, rows: dict[int, dict] | None = None) -> None:
        """Compares every kind of read with the model. `name` may be `NAME@TIME`."""
        name, client = name or self.name, self.client
        rows = [row for _, row in sorted((self.rows if rows is None else rows).items())]
        assert [plain(row) for row in client.query(name, "id >= 0", ["*"])] == rows
        for text, passes in FILTERS.items():
            expected = [row for row in rows if passes(row)]
            assert [row["id"] for row in client.query(name, text, ["id"])] == [row["id"] for row in expected], text
            assert client.query(name, text, ["count(*)"])[0]["count(*)"] == len(expected), text
            hits = client.search(name, [[-1, 0]], filter=text, limit=3, output_fields=["stock"])[0]
            assert [(it["id"], it["stock"]) for it in hits] == [(it["id"], it["stock"]) for it in expected[:3]], text

        firsts = {row["shelf"]: row["id"] for row in reversed(rows)}
        hits = client.search(name, [[-1, 0]], limit=5, group_by_field="shelf")[0]
        assert [hit["id"] for hit in hits] == sorted(firsts.values())
        ordered = client.query(name, "id >= 0", ["stock"], order_by=["stock:desc"], limit=20)
        assert [row["stock"] for row in ordered] == sorted((row["stock"] for row in rows), reverse=True)[:20]
        sums = Counter()
        for row in rows:
            sums[row["shelf"]] += row["stock"]
        groups = client.query(name, "id >= 0", ["shelf", "sum(stock)"], group_by_fields=["shelf"], limit=10)
        assert {row["shelf"]: row["sum(stock)"] for row in groups} == dict(sums)


def plain(row: dict) -> dict:
    """A row of an answer with lists in the place of protobuf's containers."""
    return dict(row) | {"vector": list(row["vector"]), "tags": list(row["tags"])}
