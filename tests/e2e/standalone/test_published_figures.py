"""`benches/manual` keeps the figures of each step that has ended, and the manual has a place for each of its tables."""

import importlib
import re

import pytest
from server import PROJECT

pytestmark = pytest.mark.process


@pytest.fixture
def bench(monkeypatch):
    """Imports a module of the benchmark."""
    for folder in ("benches", "benches/manual"):
        monkeypatch.syspath_prepend(PROJECT / folder)
    return importlib.import_module


def test_every_table_is_in_the_manual_and_has_figures(bench):
    pages = "".join((PROJECT / page).read_text() for page in ("README.md", "docs/reference/performance.md"))
    blocks = dict(re.findall(r"<!-- measured: (\w+) -->\n(.*?)<!-- end -->", pages, re.DOTALL))
    assert blocks.keys() == bench("tables").BLOCKS.keys()
    assert [name for name, text in blocks.items() if not re.search(r"\d", text)] == []


def test_only_a_step_that_has_succeeded_keeps_its_figures(bench, tmp_path):
    def step(code):
        program = "import sys; sys.path.append('tests/e2e/support'); import figures; figures.record('ms', 2); "
        return bench("steps").Step("search", "", f'{{python}} -c "{program}sys.exit({code})"')

    def run(data="words"):
        return bench("run").Run(binary, tmp_path / data, tmp_path)

    # A run hashes its binary, and a real one is large.
    binary = tmp_path / "holdfast"
    binary.write_text("#!/bin/sh\necho holdfast 1.0\n")
    binary.chmod(0o755)

    assert run().measure(step(0))
    assert run().figures("search") == {"ms": 2}
    assert not run("other vectors").has_figures(step(0))
    assert not run().measure(step(1))
    assert not run().has_figures(step(1))


@pytest.mark.parametrize(
    ("value", "shown"), [(0, "0"), (0.04321, "0.043"), (0.996, "1.0"), (9.96, "10"), (12.4, "12"), (4268, "4,300")]
)
def test_figures_have_two_digits(bench, value, shown):
    assert bench("tables").number(value) == shown
