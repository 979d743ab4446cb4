"""Makes a set of real embeddings for `--data`, with the model e5-small-v2.

    python benches/embed.py FOLDER --rows 20000

The rows are sentences from the manuals of Python and Perl, and the queries are the questions of their FAQs; `judged.py`
names their authors and licenses. The model is by Liang Wang and others (MIT License), and comes from Hugging Face. It
embeds questions differently from passages, and all its vectors lie in a narrow cone, which is hard on quantization.
"""

from __future__ import annotations

import argparse
import itertools
import json
import re
import tempfile
from pathlib import Path

import hard_data
import judged
import numpy as np
from huggingface_hub import hf_hub_download
from safetensors.numpy import load_file
from tokenizers import Tokenizer, Truncation

MODEL = "intfloat/e5-small-v2"
TOKENS_MAX = 48
BATCH = 32
SENTENCE = re.compile(r"(?<=\. )[A-Z][\w ,;'()-]{50,200}\.")


class Encoder:
    """BERT with mean pooling. In NumPy, so that the published weights need no framework."""

    def __init__(self) -> None:
        self._weights = load_file(hf_hub_download(MODEL, "model.safetensors"))
        self._config = json.loads(Path(hf_hub_download(MODEL, "config.json")).read_text())
        self._tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json")).compile()

    def embed(self, texts: list[str]) -> np.ndarray:
        """A vector of length one for each text."""
        tokens = [self._tokenizer.encode(text, padding=None, truncation=Truncation(TOKENS_MAX)).ids for text in texts]
        lengths = np.array([len(ids) for ids in tokens])
        vectors = np.empty((len(texts), self._config["hidden_size"]), np.float32)
        # Texts of one length need no padding.
        for length in np.unique(lengths):
            alike = np.flatnonzero(lengths == length)
            for batch in np.array_split(alike, -(-len(alike) // BATCH)):
                vectors[batch] = self._run(np.array([tokens[at] for at in batch])).mean(axis=1)
        return hard_data.unit(vectors)

    def _run(self, ids: np.ndarray) -> np.ndarray:
        tables = {"word": ids, "position": np.arange(ids.shape[1]), "token_type": np.array(0)}
        word, position, kind = (
            self._weights[f"embeddings.{name}_embeddings.weight"][at] for name, at in tables.items()
        )
        x = self._norm("embeddings", word + position + kind)
        for layer in (f"encoder.layer.{number}" for number in range(self._config["num_hidden_layers"])):
            attended = self._linear(f"{layer}.attention.output.dense", self._attention(f"{layer}.attention.self", x))
            x = self._norm(f"{layer}.attention.output", x + attended)
            wide = self._linear(f"{layer}.intermediate.dense", x)
            wide *= (1 + np.tanh(wide * (0.797885 + 0.035677 * wide * wide))) / 2  # GELU
            x = self._norm(f"{layer}.output", x + self._linear(f"{layer}.output.dense", wide))
        return x

    def _attention(self, name: str, x: np.ndarray) -> np.ndarray:
        by_heads = (*x.shape[:2], self._config["num_attention_heads"], -1)
        parts = (self._linear(f"{name}.{part}", x) for part in ("query", "key", "value"))
        query, key, value = (part.reshape(by_heads).swapaxes(1, 2) for part in parts)
        scores = query @ key.swapaxes(2, 3) / query.shape[-1] ** 0.5
        shares = np.exp(scores - scores.max(axis=-1, keepdims=True))
        return (shares / shares.sum(axis=-1, keepdims=True) @ value).swapaxes(1, 2).reshape(x.shape)

    def _linear(self, name: str, x: np.ndarray) -> np.ndarray:
        return np.tensordot(x, self._weights[f"{name}.weight"].T, 1) + self._weights[f"{name}.bias"]

    def _norm(self, name: str, x: np.ndarray) -> np.ndarray:
        x = (x - x.mean(axis=-1, keepdims=True)) / x.std(axis=-1, keepdims=True)
        return x * self._weights[f"{name}.LayerNorm.weight"] + self._weights[f"{name}.LayerNorm.bias"]


def texts() -> tuple[list[str], list[str]]:
    """Distinct sentences and questions, in a fixed random order."""
    with tempfile.TemporaryDirectory(prefix="manuals-") as name:
        folder = Path(name)
        for package in judged.FAQ_PACKAGES:
            judged.unpack(package, folder)
        pages = [judged.plain_pod(file.read_text("utf-8", "replace")) for file in folder.rglob("*.pod")]
        pages += [judged.PYTHON_MARKUP.sub(r"\1", file.read_text("utf-8")) for file in folder.rglob("*.rst.txt")]
        titles = {title for title, _ in itertools.chain(judged.perl(folder), judged.python(folder))}
    sentences = sorted({found for page in pages for found in SENTENCE.findall(" ".join(page.split()))})
    questions = sorted(title for title in titles if title.endswith("?"))
    for each in (sentences, questions):
        np.random.default_rng(1).shuffle(each)
    return sentences, questions


def main() -> None:
    """The command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path, help="for base_f16.npy and query_f32.npy")
    parser.add_argument("--rows", type=int, default=20_000, help="number of sentences (20,000)")
    parser.add_argument("--queries", type=int, default=300, help="number of questions (300)")
    options = parser.parse_args()
    encoder, (sentences, questions) = Encoder(), texts()
    if not (0 < options.rows <= len(sentences) and 0 < options.queries <= len(questions)):
        parser.error(f"choose from 1 to {len(sentences)} rows, and from 1 to {len(questions)} queries")
    base = encoder.embed([f"passage: {text}" for text in sentences[: options.rows]])
    queries = encoder.embed([f"query: {text}" for text in questions[: options.queries]])
    options.folder.mkdir(parents=True, exist_ok=True)
    np.save(options.folder / "base_f16.npy", base.astype(np.float16))
    np.save(options.folder / "query_f32.npy", queries)
    print(f"{len(base):,} of {len(sentences):,} sentences are in {options.folder}. The best match:")
    query, row = divmod(int(np.argmax(queries @ base.T)), len(base))
    print(f"  {questions[query]}\n  {sentences[row]}")


if __name__ == "__main__":
    main()
