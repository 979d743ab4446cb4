"""The recall that `examples/real_embeddings.py` must report."""


def assert_recall(lines):
    unfiltered, *filtered = lines
    assert unfiltered.filter == "" and unfiltered.recall >= 0.98, unfiltered
    assert [round(m.kept, 2) > 0 for m in filtered] == [True] * 3
    for measured, share in zip(filtered, (0.5, 0.1, 0.01), strict=True):
        assert share / 1.6 <= measured.kept <= share * 1.6, (
            f"the filter keeps {measured.kept:.2%}, not about {share:.0%}"
        )
        assert measured.recall >= 0.95, measured
