"""Text from users stays text in the server's log and in the audit log: it never ends a line or controls a terminal."""

import contextlib
import json
import unicodedata

import pytest
from pymilvus import BulkInsertState, MilvusClient, MilvusException, connections, utility
from server import run_holdfast, wait_until

pytestmark = [pytest.mark.process, pytest.mark.filterwarnings("ignore:.*ORM-style")]

#: Every character at which `str.splitlines` ends a line, and two that begin a command to a terminal.
HOSTILE = "x\nFORGED\rFORGED\x0bFORGED\x0cFORGED\x1cFORGED\x85FORGED\u2028FORGED\u2029FORGED\x1b[2J\x9b2J"


def lines_of(file) -> list[str]:
    """The lines of a log, after checking that none of them is a user's and that all are printable."""
    lines = file.read_bytes().decode().splitlines()
    assert not [line for line in lines if line.startswith("FORGED")]
    assert not [line for line in lines if any(unicodedata.category(c) == "Cc" and c != "\t" for c in line)]
    return lines


@pytest.mark.parametrize("form", ["text", "json"])
def test_names_and_files_forge_no_lines(start_server, tmp_path, form):
    imports, audit = tmp_path / "imports", tmp_path / "audit.log"
    imports.mkdir()
    (imports / "rows.json").write_text(json.dumps([{"id": 1, "vector": [1, 0], HOSTILE: 1}]))
    settings = {
        "HOLDFAST_LOG__FORMAT": form,
        "HOLDFAST_LOG__FILTER": "info,holdfast_proxy=debug",
        "HOLDFAST_IMPORT__LOCATION": str(imports),
        "HOLDFAST_AUDIT__FILE": str(audit),
    }
    server = start_server(env=settings)
    with contextlib.closing(MilvusClient(server.uri)) as client:
        client.create_collection("books", dimension=2, enable_dynamic_field=False)
        for call in (client.create_database, client.create_role, lambda name: client.query("books", name)):
            with pytest.raises(MilvusException):
                call(HOSTILE)
    connections.connect("lines", uri=server.uri)
    job = utility.do_bulk_insert("books", ["rows.json"], using="lines")
    failed = BulkInsertState.ImportFailed
    wait_until("the import fails", lambda: utility.get_bulk_insert_state(job, using="lines").state == failed)
    connections.remove_connection("lines")
    server.stop()

    quoting = [line for line in lines_of(server.log) if "FORGED" in line]
    assert quoting, "the log quotes the names"
    if form == "json":
        assert all(json.loads(line)["level"] for line in quoting)
    assert HOSTILE in [json.loads(line)["database"] for line in lines_of(audit)]


def test_the_last_words_of_a_process_forge_no_line(tmp_path):
    done = run_holdfast("config", "check", "--config", str(tmp_path / HOSTILE))
    assert done.returncode != 0
    (tmp_path / "said").write_text(done.stderr)
    assert "FORGED" in lines_of(tmp_path / "said")[-1]
