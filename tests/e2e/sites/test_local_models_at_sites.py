"""Only the first use of a local embedding model needs the hub: other nodes and sites get its files from a store."""

import pytest
from link import Link
from model_hub import WORDS, write_model
from model_hub import hub as hub
from regions import run_regions
from server import run_holdfast, wait_until
from shell import Shell
from shell import write as write

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(240)]


def test_other_nodes_and_a_standby_site_give_the_same_vectors(tmp_path, request, hub, write, name):
    with run_regions(
        tmp_path, request.getfixturevalue("_servers"), Link(round_trip=0.01), hub.env, clusters=("east",)
    ) as regions:
        first, *others = (Shell(node) for node in regions.east.cluster.with_role("proxy"))
        first("import", write("id,text\n1,cat\n2,car\n"), "--embed", "text")
        hits = first("search", name, "kitten")
        write_model(hub.folder, WORDS | {"kitten": [0, 1, 0]})
        hub.asked.clear()
        for other in others:
            assert other("search", name, "kitten") == hits

        regions.add_standby()
        west = Shell(regions.west)
        query = ("query", name, "--server", regions.west.grpc_address)
        wait_until("the standby site has the rows", lambda: "car" in run_holdfast(*query).stdout, 60)
        west("region", "switchover")
        assert west("search", name, "kitten") == hits
        assert hub.asked == []
