"""A standby site forwards the identity of a caller who has logged in with single sign-on."""

from contextlib import closing

import pytest
from identity import MANY_GROUPS, ROOT, audited, settings
from identity import provider as provider
from regions import run_regions

pytestmark = pytest.mark.process


@pytest.fixture
def regions(provider, tmp_path, _servers):
    def prepare(site):
        site.env["HOLDFAST_AUDIT__FILE"] = str(tmp_path / f"{site.name}.audit")

    with run_regions(tmp_path, _servers, env=settings(provider.issuer), login=ROOT, prepare=prepare) as regions:
        regions.add_standby()
        yield regions


def test_the_primary_knows_who_called_a_standby(provider, regions, tmp_path):
    with closing(regions.west.client(provider.token(groups=[*MANY_GROUPS, "dba"]))) as client:
        client.create_database("shop")
    audited(tmp_path / "east.audit", call="CreateDatabase", user=f"{provider.issuer}#ada", result="ok")
