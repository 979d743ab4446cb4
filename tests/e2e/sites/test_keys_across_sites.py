"""A site that lacks a root key is reported."""

import json

import pytest
from encrypted_shop import KEY_FILE, OFTEN, ROWS, create_shop, shop, wait_for_rows
from encrypted_shop import service as service
from regions import run_regions
from server import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


def test_the_check_names_a_site_that_cannot_unwrap(service, tmp_path, request):
    own = {"east": service.env, "west": {KEY_FILE: str(service.add("west"))}}
    servers = request.getfixturevalue("_servers")
    with run_regions(tmp_path, servers, env=OFTEN, prepare=lambda it: it.env.update(own[it.name])) as regions:
        east, west = regions.sites
        create_shop(east, service.root_key)
        regions.add_standby()

        def problems() -> list[str]:
            findings = json.loads(east.ask("/check")[1])["findings"]
            return [it["problem"] for it in findings if "unwrap" in it["problem"]]

        [problem] = wait_until("the standby has answered", problems, 120)
        assert problem.startswith("west can't unwrap the keyring of database shop")
        with pytest.raises(RuntimeError, match="primary"):
            west.operate("encryption", "rotate", "shop")
        east.operate("encryption", "rewrap", "shop", "--key", "file/shop,file/west")
        with shop(west) as client:
            wait_for_rows(client, "books", ROWS)
        assert problems() == []
