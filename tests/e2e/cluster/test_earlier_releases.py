"""The data that the releases before the last one have stored open whole and unchanged."""

import pytest
from released import VERSIONS
from stored_checks import StoredDataChecks, stored_fixture

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(240)]
stored = stored_fixture(VERSIONS[:-1])


class TestEarlierReleases(StoredDataChecks):
    pass
