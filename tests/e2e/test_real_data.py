"""The example with real sentence embeddings, and the recall that it must reach.

HOLDFAST_DATA names the folder; the default is that of the example. With HOLDFAST_DATA_ROWS only the first rows are
stored, for a quick check with an unoptimised build.
"""

import os
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import real_embeddings

FOLDER = Path(os.environ.get("HOLDFAST_DATA", real_embeddings.DEFAULT_FOLDER))
#: Each is sent eight times. This many give the recall to a few thousandths.
QUERIES = 250


def test_recall_on_generated_embeddings_with_and_without_filters(server, name, tmp_path):
    """Like real ones, they lie in clusters near a space of few dimensions, and a filter's field follows the vector."""
    random, rows = np.random.default_rng(1), 6_000
    points = random.standard_normal((40, 16))[random.integers(40, size=rows + 40)]
    points += random.normal(0, 0.6, points.shape)
    vectors = points @ random.standard_normal((16, 64)) + random.normal(0, 0.3, (len(points), 64))
    np.save(tmp_path / "base_f16.npy", vectors[:rows].astype(np.float16))
    np.save(tmp_path / "query_f32.npy", vectors[rows:].astype(np.float32))
    pq.write_table(pa.table({"rank": points[:rows, 0].argsort().argsort()}), tmp_path / "attributes.parquet")
    assert_recall(real_embeddings.run(server.uri, tmp_path, name))


@pytest.mark.release
@pytest.mark.slow
@pytest.mark.timeout(1800)
def test_recall_on_real_embeddings_with_and_without_filters(server, name, monkeypatch):
    if not FOLDER.is_dir():
        pytest.skip(
            f"no folder {FOLDER}: set HOLDFAST_DATA to one with base_f16.npy, query_f32.npy and attributes.parquet"
        )
    rows = os.environ.get("HOLDFAST_DATA_ROWS")
    load = real_embeddings.load

    def load_part(folder):
        data = load(folder)
        data.queries = data.queries[:QUERIES]
        if rows:
            data.base = data.base[: int(rows)]
            data.columns = {name: values[: int(rows)] for name, values in data.columns.items()}
        return data

    monkeypatch.setattr(real_embeddings, "load", load_part)
    assert_recall(real_embeddings.run(server.uri, FOLDER, name))


def assert_recall(lines):
    unfiltered, *filtered = lines
    assert unfiltered.filter == "" and unfiltered.recall >= 0.98, unfiltered
    assert [round(m.kept, 2) > 0 for m in filtered] == [True] * 3
    for measured, share in zip(filtered, (0.5, 0.1, 0.01), strict=True):
        assert share / 1.6 <= measured.kept <= share * 1.6, (
            f"the filter keeps {measured.kept:.2%}, not about {share:.0%}"
        )
        assert measured.recall >= 0.95, measured


def test_the_example_says_how_to_bring_your_own_data(tmp_path):
    with pytest.raises(real_embeddings.NoData, match="bringing your own"):
        real_embeddings.load(tmp_path)
