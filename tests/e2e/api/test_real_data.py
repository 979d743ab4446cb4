"""The example with sentence embeddings, and the recall that it must reach on generated ones."""

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import real_embeddings
from example_recall import assert_recall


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


def test_the_example_says_how_to_bring_your_own_data(tmp_path):
    with pytest.raises(real_embeddings.NoData, match="bringing your own"):
        real_embeddings.load(tmp_path)
