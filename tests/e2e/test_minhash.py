"""MinHash signatures: the index MINHASH_LSH and the metric MHJACCARD."""

import numpy as np
import pytest
from conftest import wait_for_indexes
from expect import PARAMETER, refused
from pymilvus import DataType
from server import wait_until

VALUES, BANDS = 32, 8


def create(client, name, bits, index_type="MINHASH_LSH", metric_type="MHJACCARD", **params):
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.BINARY_VECTOR, dim=VALUES * bits, nullable=True)
    index = client.prepare_index_params()
    params = {"mh_element_bit_width": bits, "mh_lsh_band": BANDS, "with_raw_data": True} | params
    index.add_index("v", index_type=index_type, metric_type=metric_type, params=params)
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")


@pytest.mark.parametrize("bits", [8, 64])
def test_rows_that_share_a_band_are_found_with_their_similarity(client, name, bits):
    create(client, name, bits)
    # With three possible values, about one row in ten shares a band with another.
    signatures = np.random.default_rng(bits).integers(0, 3, (1_000, VALUES)).astype(f">u{bits // 8}")
    client.insert(name, [{"id": i, "v": s.tobytes() if i % 7 else None} for i, s in enumerate(signatures)])
    client.delete(name, filter="id % 5 == 0")
    equal = signatures == signatures[1]
    sharing = np.flatnonzero(equal.reshape(-1, BANDS, VALUES // BANDS).all(axis=2).any(axis=1))
    expected = {i: equal[i].mean() for i in sharing if i % 7 and i % 5 and i < 900}
    assert 30 < len(expected) < 200

    def search(limit=200, **params):
        params |= {"mh_search_with_jaccard": True, "refine_k": limit, "explain": True}
        return client.search(name, [signatures[1].tobytes()], "id < 900", limit, search_params={"params": params})[0]

    def search_by(method):
        """A proxy of a cluster may read the version without the index for a moment longer."""

        def hits_if_used():
            hits = search()
            return [work["method"] for work in hits[0]["entity"]["$explain"]] == [method] and hits

        return wait_until(f"the search uses {method}", hits_if_used)

    for method in ("exact scan", "inverted lists"):
        hits = search_by(method)
        assert {hit["id"]: hit["distance"] for hit in hits} == expected
        assert [hit["distance"] for hit in search(5)] == sorted(expected.values(), reverse=True)[:5]
        assert {hit["id"] for hit in search(radius=0.45)} == {i for i, score in expected.items() if score > 0.45}
        client.flush(name)
        wait_for_indexes(client, name)


@pytest.mark.parametrize(
    ("wrong", "message"),
    [
        ({"mh_element_bit_width": 12}, "8, 16, 32 or 64"),
        ({"mh_lsh_band": VALUES + 1}, "mh_lsh_band: 33"),
        ({"metric_type": "JACCARD"}, "only go together"),
        ({"index_type": "BIN_FLAT"}, "only go together"),
    ],
)
def test_parameters_that_do_not_fit_are_refused(client, name, wrong, message):
    with refused(PARAMETER, message):
        create(client, name, 32, **wrong)
