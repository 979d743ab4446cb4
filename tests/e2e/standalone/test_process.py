"""The server process: start, ready line, health, configuration, exclusive use of its directory, and graceful shutdown."""

import json
import os
import re
import signal
import subprocess
import tomllib

import pytest
from pymilvus import MilvusClient
from server import PROJECT, StartFailed, find_binary, run_holdfast, wait_until
from simple_collection import simple_rows
from systems import need_linux

pytestmark = pytest.mark.process


def test_it_is_ready_within_two_cpu_seconds_on_an_empty_directory(start_server):
    need_linux("a clock of another process's CPU time")
    server = start_server()
    assert server.cpu_seconds() < 2.0
    assert server.ready_line["grpc"].endswith(f":{server.grpc_port}")
    assert server.ready_line["http"].endswith(f":{server.http_port}")
    assert server.ready_line["data"] == str(server.data_dir)


def test_health_readiness_metrics_and_version_answer(start_server):
    server = start_server()
    assert server.get("/healthz")[0] == 200
    assert server.get("/readyz")[0] == 200
    assert server.get("/no/such/path")[0] == 404
    status, version = server.get("/version")
    assert status == 200
    assert re.search(r"\d+\.\d+\.\d+", version)
    client = MilvusClient(server.uri)
    client.create_collection("c", dimension=4)
    client.insert("c", [{"id": 1, "vector": [1, 2, 3, 4]}])
    client.search("c", [[1, 2, 3, 4]])
    client.close()
    status, metrics = server.get("/metrics")
    assert status == 200
    line = re.compile(r'[a-zA-Z_:][\w:]*(\{([a-zA-Z_]\w*="(\\.|[^"\\])*",?)*\})? (NaN|[+-]?Inf|[-+0-9.eE]+)( \d+)?')
    samples = [text for text in metrics.splitlines() if text and not text.startswith("#")]
    assert samples
    assert all(line.fullmatch(text) for text in samples)
    assert any(text.startswith("holdfast_") for text in samples)


def test_counters_exist_before_their_first_event(start_server):
    """Otherwise an alert on an increase would miss the first event, with which the counter appears."""
    metrics = start_server().get("/metrics")[1]
    values = dict(line.rsplit(" ", 1) for line in metrics.splitlines() if not line.startswith("#") and line)
    for name in (
        'holdfast_runtime_memory_refusals_total{kind="growing"}',
        'holdfast_stream_writes_refused_total{code="quota_exceeded"}',
        'holdfast_wal_rejected_records_total{channel="0",reason="full"}',
        'holdfast_coordinator_job_failures_total{job="merge"}',
        "holdfast_stream_flush_failures_total",
    ):
        assert values[name] == "0", name
    assert "# HELP holdfast_stream_flush_failures_total Flushes that failed" in metrics
    assert float(values["process_resident_memory_bytes"]) > 1 << 20
    assert float(values["process_open_fds"]) > 3


def test_status_lists_served_collections_and_problems(start_server):
    server = start_server()
    client = MilvusClient(server.uri)
    for name in ("whole", "lost"):
        client.create_collection(name, dimension=4, consistency_level="Strong")
        client.insert(name, [{"id": i, "vector": [i, 1, 1, 1]} for i in range(10)])
        client.flush(name)
    lost = client.describe_collection("lost")["collection_id"]

    def served():
        return {c["name"]: c["rows"] for c in json.loads(server.get("/status")[1])["collections"]}

    wait_until("both collections are served", lambda: served() == {"whole": 10, "lost": 10})
    status = json.loads(server.get("/status")[1])
    assert (status["node"], status["problems"]) == ("standalone", [])
    assert [(c["channel"], c["part"]) for c in status["channels"]] == [(0, "owner")]
    client.close()
    server.stop()
    files = list((server.data_dir / "objects" / "data" / str(lost)).rglob("*.arrow"))
    assert files
    for file in files:
        file.unlink()
    server.start()
    wait_until("the server notices the missing file", lambda: json.loads(server.get("/status")[1])["problems"])
    status = json.loads(server.get("/status")[1])
    assert [problem["name"] for problem in status["problems"]] == ["lost"]
    assert [c["name"] for c in status["collections"]] == ["whole"]


def test_a_second_process_on_the_same_data_is_refused(start_server):
    first = start_server(name="first")
    with pytest.raises(StartFailed) as caught:
        start_server(name="second", data_dir=first.data_dir)
    assert re.search(r"(?i)(in use|lock|another|already)", str(caught.value)), caught.value
    assert str(first.data_dir) in str(caught.value), "the error must name the directory"
    assert MilvusClient(first.uri).list_databases() == ["default"], "the first server must not be affected"
    first.kill9()
    start_server(name="third", data_dir=first.data_dir)


def test_a_taken_port_is_refused_by_address(start_server):
    first = start_server(name="first")
    second = start_server(name="second", ready=False)
    second.grpc_port = first.grpc_port
    with pytest.raises(StartFailed, match=f"{first.grpc_port}"):
        second.start()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=["SIGTERM", "SIGINT"])
def test_a_signal_ends_it_gracefully_and_keeps_everything(start_server, number):
    server = start_server()
    client = MilvusClient(server.uri)
    client.create_collection("c", dimension=4, metric_type="L2", consistency_level="Strong")
    client.insert("c", [{"id": r["id"], "vector": r["vector"]} for r in simple_rows(range(500))])
    client.close()
    assert server.stop(number) == 0
    server.start()
    client = MilvusClient(server.uri)
    assert client.query("c", filter="", output_fields=["count(*)"])[0]["count(*)"] == 500


def test_logs_can_be_json(start_server):
    server = start_server("--log-format", "json")
    server.stop()
    lines = [t for t in server.log.read_text().splitlines() if t and not t.startswith(("---", "holdfast ready"))]
    assert lines, "there must be log lines at the default level"
    for text in lines:
        entry = json.loads(text)
        assert {"timestamp", "level"} <= set(entry)


def test_a_quiet_run_logs_no_warning(start_server):
    server = start_server("--log-format", "json")
    client = MilvusClient(server.uri)
    client.create_collection("c", dimension=4, consistency_level="Strong")
    client.insert("c", [{"id": i, "vector": [i, 1, 1, 1]} for i in range(100)])
    client.flush("c")
    client.search("c", [[1, 1, 1, 1]])
    client.drop_collection("c")
    client.close()
    server.stop()
    loud = [t for t in server.log.read_text().splitlines() if re.search(r'"level":"(WARN|ERROR)"', t)]
    assert not loud, "\n".join(loud)


def test_the_configuration_is_shown_and_can_be_read_back(tmp_path):
    shown = run_holdfast("config", "show")
    assert shown.returncode == 0, shown.stderr
    assert tomllib.loads(shown.stdout)
    file = tmp_path / "holdfast.toml"
    file.write_text(shown.stdout)
    checked = run_holdfast("config", "check", "--config", str(file))
    assert checked.returncode == 0, checked.stdout + checked.stderr


def test_the_file_the_environment_and_the_flags_each_override_what_comes_before(tmp_path):
    file = tmp_path / "holdfast.toml"
    file.write_text('grpc_address = "127.0.0.1:1001"\nhttp_address = "127.0.0.1:1002"\n[log]\nformat = "json"\n')
    environment = {"HOLDFAST_GRPC_ADDRESS": "127.0.0.1:2001", "HOLDFAST_LOG__FORMAT": "text"}

    def shown(*flags, env=None):
        answer = run_holdfast("config", "show", *flags, env=env)
        assert answer.returncode == 0, answer.stderr
        values = tomllib.loads(answer.stdout)
        return values["grpc_address"], values["http_address"], values["log"]["format"]

    default = shown()
    assert default[:2] == ("127.0.0.1:19530", "127.0.0.1:9091")
    from_file = ("--config", str(file))
    assert shown(*from_file) == ("127.0.0.1:1001", "127.0.0.1:1002", "json")
    assert shown(*from_file, env=environment) == ("127.0.0.1:2001", "127.0.0.1:1002", "text")
    flag = ("--grpc-address", "127.0.0.1:3001")
    assert shown(*from_file, *flag, env=environment) == ("127.0.0.1:3001", "127.0.0.1:1002", "text")


@pytest.mark.parametrize(
    ("text", "pattern"),
    [
        ("no_such_key = 1\n", "no_such_key"),
        ("[no_such_table]\nx = 1\n", "no_such_table"),
        ("this is not toml", r"holdfast\.toml|toml"),
        ("grpc_address = 12\n", "grpc_address"),
        ('grpc_address = "localhost:19530"\n', "grpc_address.*an IP address and a port, such as 127.0.0.1:19530"),
        ('[wal]\nsegment_bytes = "64 miles"\n', "segment_bytes.*such as 67108864 or"),
        ('[log]\nfilter = "holdfast_wal=debgu,=="\n', "log: filter.*debgu"),
        ('[log]\nfilter = "infoo"\n', '"infoo" is no level'),
    ],
    ids=["unknown key", "unknown table", "not TOML", "wrong type", "address", "size", "log filter", "log level"],
)
def test_a_wrong_configuration_is_refused_by_key(tmp_path, text, pattern):
    file = tmp_path / "holdfast.toml"
    file.write_text(text)
    for command in (
        ("config", "check", "--config", str(file)),
        ("standalone", "--config", str(file), "--data-dir", str(tmp_path / "d")),
    ):
        refused = run_holdfast(*command)
        assert refused.returncode != 0
        assert re.search(pattern, refused.stderr + refused.stdout), refused.stderr + refused.stdout
    assert not (tmp_path / "d").exists() or not any((tmp_path / "d").iterdir()), "the server must not have started"


@pytest.mark.parametrize("file", sorted((PROJECT / "configs").glob("*.toml")), ids=lambda file: file.stem)
def test_the_files_of_all_roles_can_be_checked(file):
    checked = run_holdfast("config", "check", "--config", str(file))
    *warnings, result = checked.stdout.splitlines() or [checked.stderr]
    assert result == "the configuration is valid"
    # The files of the roles ask for logins, and leave the certificates to the operator.
    assert [line for line in warnings if not line.endswith('tls.mode = "require"')] == []


def test_settings_accept_units_and_lists():
    environment = {
        "HOLDFAST_ROLES": "query-node,worker",
        "HOLDFAST_NODE": "7",
        "HOLDFAST_QUORUM_WAL__SEGMENT_BYTES": "8MiB",
        "HOLDFAST_STORE__PATH": "/srv/objects",
        "HOLDFAST_MEMORY_BUDGET": "1MB",
    }
    shown = run_holdfast("config", "show", env=environment)
    assert shown.returncode == 0, shown.stderr
    values = tomllib.loads(shown.stdout)
    assert (values["roles"], values["node"]) == (["query-node", "worker"], "7")
    assert values["quorum_wal"]["segment_bytes"] == 8 << 20
    assert re.match("warning: memory_budget.*64 MiB or more", run_holdfast("config", "check", env=environment).stdout)


def test_the_error_for_a_wrong_flag_names_the_right_one():
    refused = run_holdfast("standalone", "--port", "19530")
    assert "--grpc-address" in refused.stderr
    refused = run_holdfast("standalone", "--grpc-address", "localhost:19530")
    assert "an IP address and a port, such as 127.0.0.1:19530" in refused.stderr


def test_an_unknown_environment_key_is_refused():
    refused = run_holdfast("config", "check", env={"HOLDFAST_NO_SUCH_KEY": "1"})
    assert refused.returncode != 0
    assert re.search("no_such_key", refused.stderr + refused.stdout, re.IGNORECASE)


def test_the_variables_of_commands_and_of_the_python_package_are_no_unknown_keys():
    checked = run_holdfast("config", "check", env={"HOLDFAST_SERVER": "127.0.0.1:19530", "HOLDFAST_BIN": "holdfast"})
    assert checked.returncode == 0, checked.stderr


def test_the_data_directory_must_be_writable(start_server, tmp_path):
    blocked = tmp_path / "a_file"
    blocked.write_text("in the way")
    with pytest.raises(StartFailed, match="a_file"):
        start_server(data_dir=blocked)


def test_stdout_may_be_closed(tmp_path, start_server):
    # A supervisor that exits must not take the server with it.
    server = start_server(ready=False)
    env = {k: v for k, v in os.environ.items() if not k.startswith("HOLDFAST_")}
    process = subprocess.Popen(
        [str(find_binary()), *server.command()[1:]], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, env=env
    )
    try:
        process.stdout.close()
        wait_until("the server answers", lambda: _answers(server))
        client = MilvusClient(server.uri)
        client.create_collection("c", dimension=2)
        assert client.list_collections() == ["c"]
        assert process.poll() is None
    finally:
        process.kill()
        process.wait(10)


def _answers(server):
    try:
        return server.get("/readyz")[0] == 200
    except OSError:
        return False
