"""Collections as the connectors of frameworks make them by default, and the filters and calls that those send.

They follow pymilvus 3.0, langchain-milvus 0.4, LlamaIndex's Milvus store 1.2 and Open WebUI 0.12. The frameworks
themselves do not run, so their own time does not count.
"""

from __future__ import annotations

import json
from typing import Any

import clients
import numpy as np
from documents import HITS, Condition, Store, metadata_of, text_of, uuid_of
from indexes import has_final_index
from pymilvus import DataType
from server import wait_until

NAME = clients.NAME


class QuickSetup(clients.Milvus, Store):
    """`create_collection(name, dimension)`: the text and all metadata are dynamic keys."""

    #: No search parameters are sent.
    efforts = (0,)
    output_fields: tuple[str, ...] = ("text", *metadata_of(0))

    def create(self, rows: int, dim: int) -> None:
        self._client.create_collection(NAME, dim)

    def row(self, key: int) -> dict[str, Any]:
        """The fields of a passage besides its vector."""
        return {"id": key, "text": text_of(key), **metadata_of(key)}

    def filter(self, condition: Condition) -> str:
        return f"{condition.key} {condition.operator} {json.dumps(condition.value)}"

    def insert(self, first: int, vectors: np.ndarray) -> None:
        self._client.insert(NAME, [self.row(key) | {"vector": it} for key, it in enumerate(vectors, first)])

    def index(self, params: dict[str, Any]) -> None:
        """Waits for the index that `create` has asked for."""
        self._client.flush(NAME)

        def is_indexed() -> bool:
            return has_final_index(self._client, NAME, "vector")

        wait_until("the index is built", is_indexed, clients.PATIENCE, 0.5)

    def nearest(self, vector: np.ndarray, condition: Condition | None) -> list[str]:
        text = self.filter(condition) if condition else ""
        hits = self._client.search(NAME, [vector], text, HITS, list(self.output_fields))[0]
        return [hit["entity"]["text"] for hit in hits]

    def fetch(self, condition: Condition) -> list[str]:
        return [row["text"] for row in self._client.query(NAME, self.filter(condition), list(self.output_fields))]

    def count(self, condition: Condition) -> int:
        return self._client.query(NAME, self.filter(condition), ["count(*)"])[0]["count(*)"]

    def delete(self, condition: Condition) -> None:
        self._client.delete(NAME, filter=self.filter(condition))

    def _create(self, dim: int, fields: dict[str, Any], *, is_dynamic: bool, consistency: str, **index: Any) -> None:
        """Makes a collection with a text as its key, a passage, a vector and these fields."""
        schema = self._client.create_schema(enable_dynamic_field=is_dynamic)
        schema.add_field("vector", DataType.FLOAT_VECTOR, dim=dim)
        for name, data_type in ({"id": DataType.VARCHAR, "text": DataType.VARCHAR} | fields).items():
            schema.add_field(name, data_type, is_primary=name == "id", max_length=65_535)
        indexes = self._client.prepare_index_params("vector", **index)
        self._client.create_collection(NAME, schema=schema, index_params=indexes, consistency_level=consistency)


class LangChain(QuickSetup):
    """Each key of the first passage's metadata becomes a field."""

    def create(self, rows: int, dim: int) -> None:
        types = {str: DataType.VARCHAR, int: DataType.INT64}
        fields = {key: types[type(value)] for key, value in metadata_of(0).items()}
        self._create(dim, fields, is_dynamic=False, consistency="Session", index_type="AUTOINDEX", metric_type="L2")

    def row(self, key: int) -> dict[str, Any]:
        return super().row(key) | {"id": uuid_of(key)}


class LlamaIndex(QuickSetup):
    """Metadata are dynamic keys, beside the whole node as a text. Searches are exact, and return the vectors too."""

    output_fields = ("*",)

    def create(self, rows: int, dim: int) -> None:
        fields = {"doc_id": DataType.VARCHAR}
        self._create(dim, fields, is_dynamic=True, consistency="Session", index_type="FLAT", metric_type="IP")

    def row(self, key: int) -> dict[str, Any]:
        metadata = metadata_of(key)
        related = {str(kind): {"node_id": uuid_of(key + kind), "metadata": metadata} for kind in (1, 2, 3)}
        node = json.dumps({"id_": uuid_of(key), "metadata": metadata, "relationships": related})
        ids = dict.fromkeys(("doc_id", "document_id", "ref_doc_id"), metadata["file_id"])
        return super().row(key) | ids | {"id": uuid_of(key), "_node_content": node, "_node_type": "TextNode"}

    def filter(self, condition: Condition) -> str:
        if condition.key == "file_id":
            files = condition.value if condition.operator == "in" else [condition.value]
            condition = Condition("doc_id", "in", files)
        return super().filter(condition)

    def delete(self, condition: Condition) -> None:
        self._client.delete(NAME, [row["id"] for row in self._client.query(NAME, self.filter(condition))])


class OpenWebUI(QuickSetup):
    """Metadata are one JSON field. Its BM25 field is left out, because the peers have none."""

    output_fields = ("text", "metadata")

    def create(self, rows: int, dim: int) -> None:
        graph = {"index_type": "HNSW", "metric_type": "COSINE", "params": {"M": 16, "efConstruction": 100}}
        self._create(dim, {"metadata": DataType.JSON}, is_dynamic=True, consistency="Bounded", **graph)

    def row(self, key: int) -> dict[str, Any]:
        return {"id": uuid_of(key), "text": text_of(key), "metadata": metadata_of(key)}

    def filter(self, condition: Condition) -> str:
        if condition.operator == "in":
            return " or ".join(self.filter(Condition(condition.key, "==", value)) for value in condition.value)
        return f"metadata['{condition.key}'] {condition.operator} {json.dumps(condition.value)}"

    def fetch(self, condition: Condition) -> list[str]:
        pages = self._client.query_iterator(NAME, filter=self.filter(condition), output_fields=list(self.output_fields))
        texts = []
        while page := pages.next():
            texts += [row["text"] for row in page]
        pages.close()
        return texts


CONNECTORS = {"quick": QuickSetup, "langchain": LangChain, "llamaindex": LlamaIndex, "openwebui": OpenWebUI}
