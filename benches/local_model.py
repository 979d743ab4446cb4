"""Compares the server's default embedding model with onnxruntime: the same vectors, and texts per CPU second.

    pip install -r benches/requirements.txt
    HOLDFAST_BIN=target/release/holdfast python benches/local_model.py

The texts are the manual's paragraphs, and a few in other scripts. The server's time includes storing the rows.
onnxruntime runs on one thread, with the better of single texts and batches of similar lengths.
"""

import argparse
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
import numpy.typing as npt
import onnxruntime
from pymilvus import DataType, Function, FunctionType, MilvusClient
from tokenizers import Padding, Tokenizer, Truncation

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/e2e/support"))

from build_kind import require_release_build
from server import PROJECT, Server, find_binary

Vectors = npt.NDArray[np.float32]
AWKWARD = ["Größe und Café", "向量数据库", "zero\u200bwidth\x07 [SEP] 🙂", " ", "word " * 2000]


def texts_of_manual(count: int) -> list[str]:
    """Return distinct texts, sorted by length."""
    pages = sorted((PROJECT / "docs/guides").glob("*.md"))
    paragraphs = dict.fromkeys(it for page in pages for it in page.read_text().split("\n\n") if it[:1].isalpha())
    return sorted([*AWKWARD, *paragraphs][:count], key=len)


def by_server(server: Server, texts: list[str]) -> tuple[Vectors, float]:
    """Return the vectors of the texts, and the CPU seconds that they took."""
    client = MilvusClient(server.uri)
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("text", DataType.VARCHAR, max_length=65535)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=384)
    # With 8 bits, the vectors of onnxruntime would depend on their batch.
    params = {"provider": "local", "bits": "32"}
    schema.add_function(Function("meaning", FunctionType.TEXTEMBEDDING, ["text"], ["vector"], params=params))
    client.create_collection(
        "texts", schema=schema, index_params=client.prepare_index_params("vector", metric_type="COSINE")
    )
    began = server.cpu_seconds()
    client.insert("texts", [{"id": number, "text": text} for number, text in enumerate(texts)])
    seconds = server.cpu_seconds() - began
    rows = client.query("texts", "id >= 0", ["vector"], consistency_level="Strong")
    return np.array([row["vector"] for row in rows], np.float32), seconds


def by_onnxruntime(model: Path, texts: list[str], batch: int) -> tuple[Vectors, float]:
    """Return the vectors of the texts, and the CPU seconds that they took."""
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    session = onnxruntime.InferenceSession(model / "onnx/model.onnx", options)
    tokenizer = Tokenizer.from_file(str(model / "tokenizer.json")).compile()
    began = time.process_time()
    sums = []
    for start in range(0, len(texts), batch):
        encoded = tokenizer.encode_batch(texts[start : start + batch], padding=Padding(), truncation=Truncation(256))
        mask = np.array([it.attention_mask for it in encoded])
        inputs = {"input_ids": np.array([it.ids for it in encoded]), "attention_mask": mask, "token_type_ids": 0 * mask}
        sums.append((session.run(None, inputs)[0] * mask[:, :, None]).sum(axis=1))
    vectors = np.concatenate(sums)
    return vectors / np.linalg.norm(vectors, axis=1, keepdims=True), time.process_time() - began


def main() -> None:
    """Print the comparison, and fail if the vectors differ."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--texts", type=int, default=300)
    texts = texts_of_manual(parser.parse_args().texts)
    require_release_build(find_binary())
    with tempfile.TemporaryDirectory() as folder:
        server = Server(Path(folder, "data"), Path(folder, "log")).start()
        try:
            ours, our_seconds = by_server(server, texts)
            print(f"the server's resident memory: {server.resident_bytes() >> 20} MiB")
        finally:
            server.stop()
        [model] = (file.parent for file in Path(folder).glob("data/models/*/*/tokenizer.json"))
        theirs, their_seconds = min((by_onnxruntime(model, texts, batch) for batch in (1, 16)), key=lambda it: it[1])
    cosine = float((ours * theirs).sum(axis=1).min())
    print(f"texts per CPU second: {len(texts) / our_seconds:.1f}, onnxruntime {len(texts) / their_seconds:.1f}")
    print(f"lowest cosine: {cosine:.7f}")
    sys.exit(cosine < 0.9999)


if __name__ == "__main__":
    main()
