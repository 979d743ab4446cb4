"""Search by meaning on a fresh server, which downloads its default model from Hugging Face."""

import pytest
from server import PROJECT
from shell import Shell

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


def test_search_by_meaning_needs_nothing_else(start_server):
    shell = Shell(start_server())
    shell("import", PROJECT / "examples/faq.csv", "--embed", "answer")
    for query, word in [("I forgot my login", "reset"), ("I want my money back", "refund")]:
        assert word in shell("search", "faq", query)[0]["entity"]["answer"]
