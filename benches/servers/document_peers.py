"""The application's passages in pgvector and Qdrant Edge, with an index on every key that is filtered."""

from __future__ import annotations

from typing import Any

import clients
import libraries
import numpy as np
import qdrant_edge as edge
from clients import EXACT, NAME
from documents import HITS, Condition, Store, metadata_of, text_of
from workload import EF_CONSTRUCTION, M

EFFORTS = (EXACT, 10, 14, 20, 28, 40, 56, 80, 120, 200, 400)
#: The keys as SQL. A B-tree on such an expression is faster than GIN on the document, and gives the planner statistics.
EXPRESSIONS = {"file_id": "(metadata->>'file_id')", "user": "(metadata->>'user')", "day": "((metadata->'day')::int)"}


class Postgres(clients.Postgres, Store):
    """Metadata are `jsonb`."""

    efforts = EFFORTS

    def create(self, rows: int, dim: int) -> None:
        columns = f"id bigint PRIMARY KEY, v vector({dim}), text text, metadata jsonb"
        self._db.execute(f"CREATE TABLE {NAME} ({columns})")
        for column in ("v", "text", "metadata"):
            self._db.execute(f"ALTER TABLE {NAME} ALTER {column} SET STORAGE PLAIN")

    def insert(self, first: int, vectors: np.ndarray) -> None:
        with self._db.cursor().copy(f"COPY {NAME} FROM STDIN (FORMAT BINARY)") as copy:
            copy.set_types(["int8", "vector", "text", "jsonb"])
            for key, vector in enumerate(vectors, first):
                copy.write_row((key, vector, text_of(key), metadata_of(key)))

    def index(self, params: dict[str, Any]) -> None:
        graph = f"m = {M}, ef_construction = {EF_CONSTRUCTION}"
        self._db.execute(f"CREATE INDEX ON {NAME} USING hnsw (v vector_ip_ops) WITH ({graph})")
        for expression in EXPRESSIONS.values():
            self._db.execute(f"CREATE INDEX ON {NAME} ({expression})")
        self._db.execute(f"VACUUM ANALYZE {NAME}")

    def nearest(self, vector: np.ndarray, condition: Condition | None) -> list[str]:
        # The graph serves only the bare operator.
        order = f"ORDER BY (v <#> %b){' + 0' if self._ef == EXACT else ''} LIMIT {HITS}"
        return [row[0] for row in self._run("SELECT text, metadata", condition, order, vector)]

    def fetch(self, condition: Condition) -> list[str]:
        return [row[0] for row in self._run("SELECT text, metadata", condition)]

    def count(self, condition: Condition) -> int:
        return self._run("SELECT count(*)", condition).fetchone()[0]

    def delete(self, condition: Condition) -> None:
        self._run("DELETE", condition)

    def stored_bytes(self) -> dict[str, int]:
        sizes = f"SELECT pg_table_size('{NAME}'), pg_indexes_size('{NAME}'), sum(size)::bigint FROM pg_ls_waldir()"
        return dict(zip(("rows", "indexes", "log"), self._db.execute(sizes).fetchall()[0], strict=True))

    def _run(self, verb: str, condition: Condition | None, ending: str = "", *values: Any) -> Any:
        where = ""
        if condition:
            test = {"==": "= %s", "!=": "<> %s", ">=": ">= %s", "in": "= ANY(%s)"}[condition.operator]
            where = f"WHERE {EXPRESSIONS[condition.key]} {test}"
            values = (condition.value, *values)
        return self._db.execute(f"{verb} FROM {NAME} {where} {ending}", values, binary=True)


class Qdrant(libraries.Qdrant, Store):
    """Texts and metadata are the payload. Scores are by 8-bit codes, and writes are not flushed."""

    efforts = EFFORTS[1:]

    def payload_indexes(self) -> dict[str, Any]:
        days = edge.IntegerIndexParams(lookup=False, range=True, enable_hnsw=True)
        return {"file_id": edge.KeywordIndexParams(), "user": edge.KeywordIndexParams(is_tenant=True), "day": days}

    def payload(self, key: int) -> dict[str, Any]:
        return {"text": text_of(key), **metadata_of(key)}

    def nearest(self, vector: np.ndarray, condition: Condition | None) -> list[str]:
        request = edge.SearchRequest(
            query=edge.Query.Nearest(vector.tolist()),
            limit=HITS,
            params=edge.SearchParams(self._ef, quantization=edge.QuantizationSearchParams(rescore=False)),
            filter=_filter(condition) if condition else None,
            with_payload=True,
        )
        return [hit.payload["text"] for hit in self._timed(self._db.search, request)]

    def fetch(self, condition: Condition) -> list[str]:
        request = edge.ScrollRequest(limit=1_000, filter=_filter(condition), with_payload=True)
        return [point.payload["text"] for point in self._timed(self._db.scroll, request)[0]]

    def count(self, condition: Condition) -> int:
        return self._timed(self._db.count, edge.CountRequest(filter=_filter(condition)))

    def delete(self, condition: Condition) -> None:
        self._timed(self._db.update, edge.UpdateOperation.delete_points_by_filter(_filter(condition)))


def _filter(condition: Condition) -> Any:
    if condition.operator == ">=":
        return edge.Filter(must=[edge.FieldCondition(condition.key, range=edge.RangeFloat(gte=condition.value))])
    match = edge.MatchAny(condition.value) if condition.operator == "in" else edge.MatchValue(condition.value)
    matching = [edge.FieldCondition(condition.key, match=match)]
    return edge.Filter(must_not=matching) if condition.operator == "!=" else edge.Filter(must=matching)
