"""Two sites switch over and back while clients write to both."""

from __future__ import annotations

import pytest
from rest_rows import call, rows, wait_for_more, writing
from site_pair import regions as regions

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]


def test_a_switchover_loses_nothing_and_no_call_fails(regions):
    primary, standby = regions.by_role()
    term = primary.state()["term"]
    with writing(regions.sites) as (acknowledged, errors):
        for site in (standby, primary):
            wait_for_more(acknowledged)
            call(site, "collections/flush", collectionName="books")
            term += 1
            changed = site.region("switchover")
            assert (changed["primary"], changed["term"]) == (site.name, term)
        wait_for_more(acknowledged)
    assert errors == []
    assert rows(primary) == rows(standby) == dict.fromkeys(acknowledged, "writer")
    assert primary.region("switchover")["term"] == term
    assert standby.region("salvage", "list") == {"salvages": [], "unreachable": []}
