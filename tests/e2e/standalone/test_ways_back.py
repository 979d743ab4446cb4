"""A sample of `sites/test_every_way_back.py`, and the check that it knows every command."""

import pytest
from ways_back import run_bench
from writing_commands import CASES, OTHERS, commands_in_help

pytestmark = pytest.mark.process


def test_every_command_is_crossed_or_writes_no_rows():
    crossed = {command for command, _, _ in CASES.values()}
    others = {command.strip() for commands in OTHERS.values() for command in commands.split(",")}
    assert not crossed & others
    assert commands_in_help() == crossed | others, "in writing_commands.py, give each command a case or a reason"


@pytest.fixture(scope="module")
def bench(tmp_path_factory, _servers):
    with run_bench(tmp_path_factory.mktemp("ways"), _servers) as running:
        yield running


@pytest.mark.parametrize(
    ("case", "way"),
    [
        ("delete-namespaces", "undo"),
        ("update-partitions", "undo"),
        ("replace_and_keep-partitions", "undo"),
        ("replace_and_keep-namespaces", "moment"),
        ("replace_and_drop-namespaces", "snapshot"),
        ("change_model-partitions", "backup"),
        ("sync-partitions", "repeat"),
    ],
)
def test_a_command_has_this_way_back(bench, case, way):
    bench.cross(case, way)
