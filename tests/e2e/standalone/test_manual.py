"""The manual is true: its links lead somewhere, its settings are those of the code, and its tutorial works."""

import os
import re
import subprocess
import sys
import tomllib

import pytest
from companion import Companion
from server import PROJECT, find_binary, run_holdfast, wait_until
from systems import need_linux

pytestmark = pytest.mark.process


def run(*command, **options) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_all_links_and_anchors_exist():
    run(sys.executable, PROJECT / "docs/tools/links.py")


def test_the_settings_page_and_the_files_in_configs_match_the_code():
    run(sys.executable, PROJECT / "docs/tools/settings.py", find_binary(), "--check")


@pytest.mark.parametrize("file", sorted((PROJECT / "configs").glob("*.toml")), ids=lambda file: file.stem)
def test_what_a_file_in_configs_comments_out_are_the_defaults(file, tmp_path):
    def settings(path):
        done = run_holdfast("config", "show", "--config", str(path))
        assert done.returncode == 0, done.stderr
        return tomllib.loads(done.stdout)

    # These keys show an example, because they have no default.
    examples = "enabled|root_password|username|password|erase_after|erase_few_after|index_rows_min"
    text = re.sub(rf"\[etcd\.tls\][^\[]*|#({examples}) = .*", "", file.read_text())
    (tmp_path / file.name).write_text(re.sub(r"(?m)^#(?=\w+ = )", "", text))
    assert settings(tmp_path / file.name) == settings(file)


@pytest.mark.timeout(300)
def test_the_tutorial_prints_what_it_shows(tmp_path, request):
    """Its blocks run as written, in a network of their own where the default ports are free."""
    need_linux("network namespaces")
    if subprocess.run(["unshare", "--net", "ip", "link"], capture_output=True, check=False).returncode != 0:
        pytest.skip("a network namespace needs root and iproute2")
    (_, serve), *blocks = re.findall(r"```(\w*)\n(.*?)```", (PROJECT / "docs/tutorial.md").read_text(), re.DOTALL)
    # One Python session, which pauses for the commands. Their output counts where the page shows it.
    program, shown = "import os, subprocess, sys\n", ""
    for (language, text), (following, _) in zip(blocks, [*blocks[1:], ("", "")], strict=True):
        if language == "python":
            program += text
        elif language == "sh":
            output = "None" if following == "text" else "sys.stderr"
            program += f"subprocess.run(['bash', '-euo', 'pipefail', '-c', {text!r}], stdout={output}, check=True)\n"
            program += f"os.environ.update({re.findall(r'(?m)^export (.+?)=(.+)$', text)})\n"
        else:
            shown += text

    (tmp_path / "holdfast").symlink_to(find_binary().resolve())
    env = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    server = Companion("the tutorial's server", tmp_path / "server.log")
    server.spawn(["unshare", "--net", f"--wd={tmp_path}", "sh", "-c", f"ip link set lo up && exec env {serve}"], env)
    request.addfinalizer(server.stop)

    def is_ready():
        server.check_running()
        return "holdfast ready" in server.log.read_text()

    wait_until("the server is ready", is_ready, timeout=90)
    beside_server = ["nsenter", "--net", f"--target={server.process.pid}"]
    printed = run(*beside_server, sys.executable, "-u", "-c", program, cwd=tmp_path, env=env)
    assert re.sub(r"--undo-delete \S+", "--undo-delete …", printed) == shown
