"""Short sessions with libraries that store texts and vectors in Milvus: store, find by words and by meaning, delete.

    python sessions.py LIBRARY URI COLLECTION FOLDER

Each library is imported where it is used, because that takes seconds.
"""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

from embeddings import DIMENSIONS, embed, embedding_server

TEXTS = ["drinks green tea in the morning", "plays chess on sundays", "sails to small islands"]


def mem0(uri: str, collection: str, folder: Path) -> None:
    """Memories of two users."""
    from mem0 import Memory

    with embedding_server() as models:
        endpoint = {"openai_base_url": models, "api_key": "none"}
        store = {"url": uri, "token": "", "collection_name": collection, "embedding_model_dims": DIMENSIONS}
        memory = Memory.from_config(
            {
                "vector_store": {"provider": "milvus", "config": {**store, "metric_type": "COSINE"}},
                "embedder": {"provider": "openai", "config": {**endpoint, "embedding_dims": DIMENSIONS}},
                "llm": {"provider": "openai", "config": endpoint},
                "history_db_path": str(folder / "history.db"),
            }
        )
        ids = [memory.add(text, user_id="ann", infer=False)["results"][0]["id"] for text in TEXTS]
        memory.add("plays chess every day", user_id="bob", infer=False)

        found = memory.search("who plays chess", filters={"user_id": "ann"})["results"]
        assert found[0]["memory"] == TEXTS[1], found
        assert {hit["user_id"] for hit in found} == {"ann"}, found
        assert memory.vector_store.keyword_search("islands", filters={"user_id": "ann"})[0].id == ids[2]

        memory.update(ids[1], "plays the tuba")
        memory.delete(ids[0])
        left = memory.get_all(filters={"user_id": "ann"})["results"]
        assert {hit["memory"] for hit in left} == {"plays the tuba", TEXTS[2]}, left


def memsearch(uri: str, collection: str, folder: Path) -> None:
    """Notes in Markdown files."""
    from memsearch import MemSearch

    notes = folder / "notes"
    notes.mkdir()
    for i, text in enumerate(TEXTS):
        (notes / f"{i}.md").write_text(f"# Note {i}\n\n{text}\n")

    async def session(models: str) -> None:
        options = {"embedding_model": "words", "embedding_base_url": models, "embedding_api_key": "none"}
        with MemSearch([notes], milvus_uri=uri, collection=collection, **options) as search:
            assert await search.index() == len(TEXTS)
            # What has not changed is not stored again.
            assert await search.index() == 0
            found = await search.search("who plays chess", top_k=1)
            assert TEXTS[1] in found[0]["content"], found

            (notes / "1.md").unlink()
            await search.index()
            found = await search.search("who plays chess")
            assert not any(TEXTS[1] in hit["content"] for hit in found), found

    with embedding_server() as models:
        asyncio.run(session(models))


def langchain(uri: str, collection: str, _: Path) -> None:
    """A vector store with a dense field and BM25."""
    from langchain_core.embeddings import Embeddings
    from langchain_milvus import BM25BuiltInFunction, Milvus

    class Words(Embeddings):
        def embed_documents(self, texts: list[str]) -> list[list[float]]:
            return [embed(text) for text in texts]

        def embed_query(self, text: str) -> list[float]:
            return embed(text)

    store = Milvus(
        Words(),
        collection_name=collection,
        connection_args={"uri": uri},
        consistency_level="Strong",
        builtin_function=BM25BuiltInFunction(),
        vector_field=["dense", "sparse"],
        auto_id=True,
        enable_dynamic_field=True,
    )
    ids = store.add_texts(TEXTS, metadatas=[{"n": i} for i in range(len(TEXTS))])
    # Without a ranker, version 0.4.0 sends a weight too many from the second search on.
    ranker = {"ranker_type": "rrf"}
    found = store.similarity_search("who plays chess", k=1, **ranker)
    assert [(hit.page_content, hit.metadata["n"]) for hit in found] == [(TEXTS[1], 1)], found
    found = store.similarity_search("who plays chess", k=3, expr="n != 1", **ranker)
    assert {hit.page_content for hit in found} == {TEXTS[0], TEXTS[2]}, found

    store.delete(ids=[ids[1]])
    found = store.as_retriever(search_kwargs={"k": 3, **ranker}).invoke("who plays chess")
    assert {hit.page_content for hit in found} == {TEXTS[0], TEXTS[2]}, found


def haystack(uri: str, collection: str, _: Path) -> None:
    """A document store with its three retrievers."""
    from haystack import Document
    from milvus_haystack import MilvusDocumentStore
    from milvus_haystack.function import BM25BuiltInFunction
    from milvus_haystack.milvus_embedding_retriever import (
        MilvusEmbeddingRetriever,
        MilvusHybridRetriever,
        MilvusSparseEmbeddingRetriever,
    )

    store = MilvusDocumentStore(
        collection_name=collection,
        connection_args={"uri": uri},
        consistency_level="Strong",
        sparse_vector_field="sparse",
        builtin_function=BM25BuiltInFunction(output_field_names="sparse"),
    )
    documents = [Document(content=text, embedding=embed(text), meta={"n": i}) for i, text in enumerate(TEXTS)]
    assert store.write_documents(documents) == len(TEXTS)

    question = "who plays chess"
    by_meaning = {"query_embedding": embed(question)}
    by_words = {"query_text": question}
    for retriever, query in (
        (MilvusEmbeddingRetriever, by_meaning),
        (MilvusSparseEmbeddingRetriever, by_words),
        (MilvusHybridRetriever, by_meaning | by_words),
    ):
        found = retriever(document_store=store, top_k=1).run(**query)["documents"]
        assert [hit.content for hit in found] == [TEXTS[1]], (retriever, found)

    store.delete_documents([documents[1].id])
    left = store.filter_documents({"field": "meta.n", "operator": ">", "value": 0})
    assert [hit.content for hit in left] == [TEXTS[2]], left


def llama_index(uri: str, collection: str, _: Path) -> None:
    """An index with dense, BM25 and hybrid retrievers, over the blocking client and the asynchronous one."""
    from llama_index.core import VectorStoreIndex
    from llama_index.core.embeddings import BaseEmbedding
    from llama_index.core.schema import NodeRelationship, RelatedNodeInfo, TextNode
    from llama_index.core.vector_stores import MetadataFilter, MetadataFilters
    from llama_index.vector_stores.milvus import MilvusVectorStore
    from llama_index.vector_stores.milvus.utils import BM25BuiltInFunction

    class Words(BaseEmbedding):
        def _get_text_embedding(self, text: str) -> list[float]:
            return embed(text)

        def _get_query_embedding(self, query: str) -> list[float]:
            return embed(query)

        async def _aget_query_embedding(self, query: str) -> list[float]:
            return embed(query)

    nodes = [TextNode(text=text, metadata={"n": i}) for i, text in enumerate(TEXTS)]
    for i, node in enumerate(nodes):
        node.relationships[NodeRelationship.SOURCE] = RelatedNodeInfo(node_id=f"document-{i}")

    async def session() -> None:
        bm25 = {"enable_sparse": True, "sparse_embedding_function": BM25BuiltInFunction()}
        store = MilvusVectorStore(uri, collection_name=collection, dim=DIMENSIONS, consistency_level="Strong", **bm25)
        index = VectorStoreIndex.from_vector_store(store, embed_model=Words())
        index.insert_nodes(nodes)

        async def expect(texts: list[str], **options: object) -> None:
            # It has three words of the second text, two of the third and one of the first.
            question = "plays chess sundays small islands tea"
            for mode in ("default", "sparse", "hybrid"):
                retriever = index.as_retriever(vector_store_query_mode=mode, similarity_top_k=3, **options)
                for found in (retriever.retrieve(question), await retriever.aretrieve(question)):
                    assert [hit.text for hit in found] == texts, (mode, found)

        await expect([TEXTS[1], TEXTS[2], TEXTS[0]])
        others = MetadataFilters(filters=[MetadataFilter(key="n", operator="!=", value=1)])
        await expect([TEXTS[2], TEXTS[0]], filters=others)

        index.delete_ref_doc("document-2")
        await expect([TEXTS[1], TEXTS[0]])
        await store.adelete_nodes(filters=others)
        await expect([TEXTS[1]])

    asyncio.run(session())


SESSIONS = {session.__name__: session for session in (mem0, memsearch, langchain, haystack, llama_index)}

if __name__ == "__main__":
    library, uri, collection, folder = sys.argv[1:]
    SESSIONS[library](uri, collection, Path(folder))
