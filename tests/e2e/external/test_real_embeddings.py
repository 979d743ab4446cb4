"""The recall that the example must reach with real sentence embeddings.

HOLDFAST_DATA names the folder; the default is that of the example. With HOLDFAST_DATA_ROWS only the first rows are
stored, for a quick check with an unoptimised build.
"""

import os
from pathlib import Path

import pytest
import real_embeddings
from example_recall import assert_recall

FOLDER = Path(os.environ.get("HOLDFAST_DATA", real_embeddings.DEFAULT_FOLDER))
#: Each is sent eight times. This many give the recall to a few thousandths.
QUERIES = 250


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
