"""Each node and each site runs a local embedding model by itself, and gives the same vectors or refuses."""

import shutil

import pytest
from link import Link
from model_hub import WORDS, write_model
from model_hub import hub as hub
from regions import run_regions
from server import run_holdfast, wait_until
from shell import Shell
from shell import write as write

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(240)]


def test_other_nodes_and_a_standby_site_give_the_same_vectors_or_refuse(tmp_path, request, hub, write, name):
    with run_regions(
        tmp_path, request.getfixturevalue("_servers"), Link(round_trip=0.01), hub.env, clusters=("east",)
    ) as regions:
        first, second, third = (Shell(node) for node in regions.east.cluster.with_role("proxy"))
        first("import", write("id,text\n1,cat\n2,car\n"), "--embed", "text")
        hits = first("search", name, "kitten")
        assert second("search", name, "kitten") == hits

        write_model(hub.folder, WORDS | {"kitten": [0, 1, 0]})
        assert "the vectors would differ" in third.refused("search", name, "kitten")
        regions.add_standby()
        west = regions.west
        query = ("query", name, "--server", west.grpc_address)
        wait_until("the standby site has the rows", lambda: "car" in run_holdfast(*query).stdout, 60)
        assert "the vectors would differ" in Shell(west).refused("search", name, "kitten")
        shutil.copytree(first.server.data_dir / "models", west.data_dir / "models", dirs_exist_ok=True)
        west.restart()
        assert Shell(west)("search", name, "kitten") == hits
