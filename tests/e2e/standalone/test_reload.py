"""SIGHUP makes a server read its settings again."""

import re
import signal
from contextlib import closing

import pytest
from pymilvus import MilvusClient, MilvusException
from server import wait_until

pytestmark = pytest.mark.process

CHANGED = """
cpu_threads = 3
log.filter = "info,holdfast_proxy=debug"
limits.collection.query_qps = 0
proxy.slow_request = "0s"
coordinator.index_builds_max = 2
scrub.bytes_per_second = "1MiB"
region.bandwidth_max = 1000
"""


def test_a_reload_changes_what_it_can_names_the_rest_and_refuses_a_wrong_file(start_server, tmp_path):
    file = tmp_path / "holdfast.toml"
    file.write_text('proxy.slow_request = "1h"')
    server = start_server("--config", str(file))

    def reload(text: str) -> str:
        """The line in which the server reports the result."""

        def results():
            return re.findall(r"settings (?:not )?reloaded.*\n", server.log.read_text())

        before = len(results())
        file.write_text(text)
        server.process.send_signal(signal.SIGHUP)
        return wait_until("it has read the file", lambda: results()[before:])[0]

    with closing(MilvusClient(server.uri)) as client:
        client.create_collection("c", dimension=2)
        assert client.query("c", "id > 0") == []
        assert '"Query"' not in server.get("/slow-requests")[1]

        changed = re.search(r'changed="(.*)"', reload(CHANGED))[1]
        assert set(changed.split(", ")) == set(re.findall(r"(\S+) = ", CHANGED)) - {"cpu_threads"}
        assert 'until a restart settings="cpu_threads"' in server.log.read_text()
        for wrong, problem in (
            ("limits = [", "holdfast.toml"),
            ("limit = 1", "limit"),
            ('log.filter = "loud"', "loud"),
        ):
            assert re.search(f"not reloaded.*{problem}", reload(wrong))
        assert "holdfast_settings_reload_failed 1" in server.get("/metrics")[1]

        with pytest.raises(MilvusException, match="quota exceeded"):
            client.query("c", "id > 0")
        assert 'a call failed rpc="Query"' in server.log.read_text()
        assert '"Query"' in server.get("/slow-requests")[1]

        reload("")
        assert client.query("c", "id > 0") == []
        for name in ("reload_failed", "awaiting_restart"):
            assert f"holdfast_settings_{name} 0" in server.get("/metrics")[1]
