"""The data that this version and the last release have stored open whole and unchanged."""

import pytest
from released import VERSIONS
from stored_checks import StoredDataChecks, stored_fixture

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(240)]
stored = stored_fixture([None, VERSIONS[-1]])


class TestLastRelease(StoredDataChecks):
    pass
