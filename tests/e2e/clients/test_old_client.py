"""An old version of pymilvus. The other tests use the newest."""

import pytest
from environments import FOLDER, environment, run

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


def test_pymilvus_2_4(start_server, tmp_path):
    server = start_server(env={"HOLDFAST_PROXY__REFUSE_UNKNOWN_FIELDS": "true"})
    run([environment("pymilvus-2.4.txt"), FOLDER / "old_client.py", server.uri], tmp_path)
