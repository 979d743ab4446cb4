"""Compares the bytes that a retrieval application stores with the same rows as Parquet.

    python benches/stored_bytes.py --bin target/release/holdfast --data FOLDER

A row has a vector of `--data`, a passage of 1,000 characters with BM25, and five dynamic fields. The passages are
from Debian's packages linux-doc-6.1 (GPL 2), dict-gcide (GPL 3) and dict-wn (WordNet's licence), and are for measuring
only. The rows are loaded into a standalone server with default settings, once with vectors of 32 bits and once with 16.
Its files are measured when it has come to rest. The Parquet file is compressed with Zstandard.
"""

from __future__ import annotations

import argparse
import gzip
import itertools
import os
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from pymilvus import DataType, Function, FunctionType, MilvusClient

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/e2e/support"))

import public_sets
import sets
from build_kind import require_release_build
from figures import record
from server import Server, run_holdfast

NAME = "passages"
PASSAGE_CHARACTERS = 1_000
#: A server is at rest once it has used less than a second of CPU time in this many seconds.
REST_SECONDS = 60
#: The files of each kind, below the bucket.
KINDS = {
    "texts and metadata": "data/**/columns.arrow",
    "vectors and terms": "data/**/vector-*",
    "indexes": "idx/**/*",
    "archive": "archive/**/*",
    "bucket": "**/*",
}


def documents(share: Path) -> Iterator[dict[str, Any]]:
    """The passages of the unpacked packages, with metadata as an application would have it."""
    files = [*sorted(share.glob("doc/**/*.rst.gz")), *sorted(share.glob("dictd/*.dz"))]
    for number, path in enumerate(files):
        text = " ".join(gzip.decompress(path.read_bytes()).decode(errors="ignore").split())
        name = path.relative_to(share)
        for position, start in enumerate(range(0, len(text), PASSAGE_CHARACTERS)):
            yield {
                "text": text[start : start + PASSAGE_CHARACTERS],
                "source": f"https://docs.example.com/{name}",
                "position": position,
                "author": f"user{number % 200}",
                "updated": 1_700_000_000 + 3_600 * number,
                "tags": list(name.parts[-3:-1]),
            }


def full_precision(vectors: np.ndarray) -> np.ndarray:
    """Adds noise in the last bits. A set that was saved in 16 bits would compress better than a model's output."""
    noise = np.random.default_rng(1).uniform(-1, 1, vectors.shape).astype(np.float32)
    return vectors * (1 + noise / 2**11)


def size(folder: Path, pattern: str) -> int:
    """The bytes of the files that match."""
    return sum(path.stat().st_size for path in folder.glob(pattern) if path.is_file())


def load(server: Server, rows: list[dict[str, Any]], vectors: np.ndarray, bits: int) -> None:
    """Inserts the rows, and waits until all merges and index builds have ended."""
    client = MilvusClient(server.uri)
    schema = client.create_schema(enable_dynamic_field=True)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("text", DataType.VARCHAR, max_length=4 * PASSAGE_CHARACTERS, enable_analyzer=True)
    schema.add_field("terms", DataType.SPARSE_FLOAT_VECTOR)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=vectors.shape[1])
    if bits == 16:
        schema.fields[-1].params["stored_as"] = "float16"
    schema.add_function(Function("bm25", FunctionType.BM25, ["text"], ["terms"]))
    indexes = client.prepare_index_params()
    indexes.add_index("vector", "AUTOINDEX", metric_type="COSINE")
    indexes.add_index("terms", "AUTOINDEX", metric_type="BM25")
    client.create_collection(NAME, schema=schema, index_params=indexes)
    for first in range(0, len(rows), 1_000):
        client.insert(NAME, [row | {"vector": vectors[row["id"]]} for row in rows[first : first + 1_000]])
    client.flush(NAME)
    before = -1.0
    while (spent := server.cpu_seconds()) - before >= 1:
        before = spent
        time.sleep(REST_SECONDS)


def measure(rows: list[dict[str, Any]], vectors: np.ndarray, bits: int) -> dict[str, int]:
    """The bytes of each kind of file, and of a backup."""
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        server = Server(folder / "data", folder / "log")
        server.start()
        try:
            load(server, rows, vectors, bits)
            found = {kind: size(folder / "data/objects", pattern) for kind, pattern in KINDS.items()}
            backup = ("backup", "create", "all", "--to", str(folder / "backups"), "--server", server.grpc_address)
            run_holdfast(*backup, timeout=600).check_returncode()
            return found | {"backup": size(folder / "backups", "**/*")}
        finally:
            server.stop()


def main() -> None:
    """The command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bin", type=Path, required=True, help="the holdfast binary")
    parser.add_argument("--data", type=Path, required=True, help=sets.DATA_HELP)
    parser.add_argument("--rows", type=int, help="at most this many rows")
    options = parser.parse_args()
    require_release_build(options.bin)
    os.environ["HOLDFAST_BIN"] = str(options.bin.resolve())
    vectors = full_precision(sets.load(options.data, options.rows, 1).rows)
    with tempfile.TemporaryDirectory() as temporary:
        work = Path(temporary)
        passages = documents(public_sets.unpack(work, "linux-doc-6.1", "dict-gcide", "dict-wn"))
        rows = [row | {"id": key} for key, row in enumerate(itertools.islice(passages, len(vectors)))]
        vectors = vectors[: len(rows)]
        column = pa.FixedSizeListArray.from_arrays(vectors.ravel(), vectors.shape[1])
        table = pa.Table.from_pylist(rows).append_column("vector", column)
        pq.write_table(table, work / "rows.parquet", compression="zstd", use_dictionary=["source", "author"])
        parquet = size(work, "rows.parquet")
    print(f"{len(rows):,} rows of {vectors.shape[1]} dimensions; Parquet: {parquet / 1e6:.0f} MB")
    record("rows", len(rows))
    record("Parquet", parquet)
    for bits in (32, 16):
        for kind, found in measure(rows, vectors, bits).items():
            record(f"{kind}, {bits} bits", found)
            print(f"{bits} bits, {kind}: {found / 1e6:.0f} MB, {found / parquet:.2f} times Parquet", flush=True)


if __name__ == "__main__":
    main()
