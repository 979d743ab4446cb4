"""Measures how well searches by words, by meaning, and by both find the documents that are right for a query.

    pip install -r benches/requirements.txt
    python benches/hybrid.py --bin target/release/holdfast --set papers

The sets of documents and queries are in benches/judged.py. A document is stored as passages, each with its text, for
BM25, and an embedding. It has the place of its best passage among the hits.

Half of the queries are for trying things out (`--part development`), the other half for the figures that are reported.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import math
import os
import random
import statistics
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import judged
import numpy as np
import onnxruntime
from huggingface_hub import hf_hub_download
from pymilvus import AnnSearchRequest, DataType, Function, FunctionType, MilvusClient, RRFRanker, WeightedRanker
from pymilvus.client.abstract import BaseRanker
from tokenizers import Padding, Tokenizer, Truncation

PROJECT = Path(__file__).resolve().parents[1]
sys.path.append(str(PROJECT / "tests/e2e/support"))

from build_kind import require_release_build  # noqa: E402
from server import Server  # noqa: E402 - found by the line above

COLLECTION = "judged"
#: An embedding model of 23 million parameters that reads up to 256 tokens.
MODEL = "Xenova/all-MiniLM-L6-v2"
TOKENS = 256
DIMENSIONS = 384
#: Longest passage in characters, unless a paragraph alone is longer. The model reads seven of eight to the end.
PASSAGE = 1000
#: Documents that count, and the passages that a search returns so that they are of so many documents.
TOP = 10
PASSAGES = 50

#: Rows of an insert.
BATCH = 1000

Hits = list[list[dict[str, Any]]]


def passages(text: str) -> Iterator[str]:
    """Divides a text between paragraphs."""
    passage = ""
    for paragraph in text.split("\n\n"):
        if passage and len(passage) + len(paragraph) > PASSAGE:
            yield passage
            passage = ""
        passage += paragraph + "\n\n"
    yield passage


class Embedder:
    """Turns texts into vectors of length 1, as sentence-transformers does with this model."""

    def __init__(self) -> None:
        self.tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json")).compile()
        self.model = onnxruntime.InferenceSession(
            hf_hub_download(MODEL, "onnx/model.onnx"), providers=["CPUExecutionProvider"]
        )

    def embed(self, texts: Sequence[str], batch: int = 16) -> np.ndarray:
        """One row per text."""
        # Texts of similar length together, because the shorter ones of a batch are padded.
        order = sorted(range(len(texts)), key=lambda i: len(texts[i]))
        vectors = np.empty((len(texts), DIMENSIONS), np.float32)
        for start in range(0, len(order), batch):
            part = order[start : start + batch]
            encoded = self.tokenizer.encode_batch(
                [texts[i] for i in part], padding=Padding(), truncation=Truncation(TOKENS)
            )
            ids = np.array([text.ids for text in encoded])
            mask = np.array([text.attention_mask for text in encoded])
            inputs = {"input_ids": ids, "attention_mask": mask, "token_type_ids": np.zeros_like(ids)}
            (states,) = self.model.run(None, inputs)
            sums = (states * mask[:, :, None]).sum(axis=1)
            vectors[part] = sums / np.linalg.norm(sums, axis=1, keepdims=True)
        return vectors


def fill(client: MilvusClient, documents: list[str], embedder: Embedder) -> None:
    """Stores the passages of all documents. `document` is the position in the list."""
    schema = client.create_schema(auto_id=True)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("document", DataType.INT64)
    english = {"type": "english"}
    schema.add_field("text", DataType.VARCHAR, max_length=65535, enable_analyzer=True, analyzer_params=english)
    schema.add_field("words", DataType.SPARSE_FLOAT_VECTOR)
    schema.add_field("meaning", DataType.FLOAT_VECTOR, dim=DIMENSIONS)
    schema.add_function(Function("bm25", FunctionType.BM25, ["text"], ["words"]))
    index = client.prepare_index_params()
    index.add_index("words", index_type="SPARSE_INVERTED_INDEX", metric_type="BM25")
    index.add_index("meaning", index_type="FLAT", metric_type="COSINE")
    if client.has_collection(COLLECTION):
        client.drop_collection(COLLECTION)
    client.create_collection(COLLECTION, schema=schema, index_params=index, consistency_level="Strong")
    texts = [(i, passage) for i, document in enumerate(documents) for passage in passages(document)]
    vectors = embedder.embed([text for _, text in texts])
    rows = [{"document": i, "text": text, "meaning": vector} for (i, text), vector in zip(texts, vectors, strict=True)]
    for start in range(0, len(rows), BATCH):
        client.insert(COLLECTION, rows[start : start + BATCH])
    print(f"{len(documents)} documents in {len(rows)} passages")


def searches(
    client: MilvusClient, queries: list[str], vectors: np.ndarray, ranker: BaseRanker
) -> dict[str, Callable[[], Hits]]:
    """The kinds of search that are compared. Each answers all queries."""
    options: dict[str, Any] = {"limit": PASSAGES, "output_fields": ["document"]}
    by_words = AnnSearchRequest(queries, "words", {"metric_type": "BM25"}, limit=PASSAGES)
    by_meaning = AnnSearchRequest(vectors.tolist(), "meaning", {"metric_type": "COSINE"}, limit=PASSAGES)
    return {
        "words (BM25)": lambda: client.search(COLLECTION, queries, anns_field="words", **options),
        "meaning (vectors)": lambda: client.search(COLLECTION, vectors.tolist(), anns_field="meaning", **options),
        "both": lambda: client.hybrid_search(COLLECTION, [by_words, by_meaning], ranker, **options),
    }


@dataclasses.dataclass(frozen=True)
class Quality:
    """How good the first documents for a query are."""

    ndcg: float
    recall: float
    reciprocal_rank: float


def judge(hits: list[dict[str, Any]], right: frozenset[int]) -> Quality:
    """Compares the hits with the right documents."""
    found = list(dict.fromkeys(hit["entity"]["document"] for hit in hits))[:TOP]
    places = [place for place, document in enumerate(found, 1) if document in right]
    best = sum(1 / math.log2(1 + place) for place in range(1, min(TOP, len(right)) + 1))
    return Quality(
        ndcg=sum(1 / math.log2(1 + place) for place in places) / best,
        recall=len(places) / len(right),
        reciprocal_rank=1 / places[0] if places else 0.0,
    )


def report(measured: dict[str, list[Quality]]) -> str:
    """A table of all searches, and what the last one gains over each of the others."""
    out = [f"| {len(next(iter(measured.values())))} queries | nDCG@10 | recall@10 | MRR@10 |", "|---|---:|---:|---:|"]
    for name, of in measured.items():
        means = (statistics.fmean(column) for column in zip(*map(dataclasses.astuple, of), strict=True))
        out.append(f"| {name} | {' | '.join(f'{mean:.3f}' for mean in means)} |")
    *halves, both = measured
    for half in halves:
        more = [a.ndcg - b.ndcg for a, b in zip(measured[both], measured[half], strict=True)]
        error = 1.96 * statistics.stdev(more) / math.sqrt(len(more))
        out.append(f"\nnDCG@10 of {both} less that of {half}: {statistics.fmean(more):+.3f} ± {error:.3f} (95 %)")
    return "\n".join(out)


def run(uri: str, judged_set: judged.JudgedSet, part: str, ranker: BaseRanker) -> None:
    """Fills a collection, and asks it half of the queries."""
    queries = judged_set.queries.copy()
    random.Random(1).shuffle(queries)
    queries = queries[::2] if part == "test" else queries[1::2]
    texts = [query.text for query in queries]
    embedder = Embedder()
    client = MilvusClient(uri)
    fill(client, judged_set.documents, embedder)
    measured = {}
    for name, search in searches(client, texts, embedder.embed(texts), ranker).items():
        measured[name] = [judge(hits, query.right) for hits, query in zip(search(), queries, strict=True)]
    print(report(measured))
    client.drop_collection(COLLECTION)
    client.close()


@contextlib.contextmanager
def started(binary: Path) -> Iterator[str]:
    """Runs a server, and gives its address."""
    require_release_build(binary)
    os.environ["HOLDFAST_BIN"] = str(binary)
    with tempfile.TemporaryDirectory(prefix="hybrid-") as folder:
        server = Server(Path(folder) / "data", Path(folder) / "log").start()
        try:
            yield server.uri
        finally:
            server.stop()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    where = parser.add_mutually_exclusive_group(required=True)
    where.add_argument("--bin", type=Path, help="a binary, of which a server is started")
    where.add_argument("--uri", help="a running server")
    parser.add_argument("--set", choices=("papers", "faq"), default="papers", help="documents and queries")
    parser.add_argument("--part", choices=("test", "development"), default="test", help="which half of the queries")
    parser.add_argument(
        "--weights", type=float, nargs=2, metavar=("WORDS", "MEANING"), help="add scores, instead of RRF"
    )
    options = parser.parse_args()
    ranker = WeightedRanker(*options.weights, norm_score=False) if options.weights else RRFRanker()
    with started(options.bin.resolve()) if options.bin else contextlib.nullcontext(options.uri) as uri:
        run(uri, getattr(judged, options.set)(), options.part, ranker)


if __name__ == "__main__":
    main()
