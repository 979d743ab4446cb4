"""scripts/serve, with a stand-in for Cargo; and how a binary says which build it is."""

import json
import os
import re
import subprocess
import sys
import tomllib

import pytest
from build_kind import build_kind
from server import PROJECT, find_binary, run_holdfast

pytestmark = pytest.mark.process

COSTS = [line.split() for line in (PROJECT / "scripts/serve.d/costs").read_text().splitlines() if line[0] != "#"]
QUICK_COSTS = {name: int(quick) for name, quick, _ in COSTS}
SMALL = "other-packages"
CARGO = """#!/bin/sh
case $1 in
    tree) cat "$CARGO_HOME/packages" ;;
    install) echo "$*" > "$CARGO_HOME/command"; cat "$CARGO_HOME/messages"; exit "$EXIT_CODE" ;;
esac
"""


def script(path, text):
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)
    return path


def compiled(package_id, fresh=False, kind="lib"):
    message = {"reason": "compiler-artifact", "package_id": package_id, "target": {"kind": [kind]}, "fresh": fresh}
    return json.dumps(message, separators=(",", ":"))


def serve(home, *arguments, packages=("holdfast",), messages=(), exit_code=0):
    script(home / "bin/cargo", CARGO)
    script(home / "bin/holdfast", '#!/bin/sh\nprintf "[%s]" "$@"\n')
    (home / "packages").write_text("".join(f"{name} v1.0.0\n" for name in packages))
    (home / "messages").write_text("".join(f"{line}\n" for line in messages))
    env = {"PATH": f"{home}/bin:{os.environ['PATH']}", "CARGO_HOME": str(home), "EXIT_CODE": str(exit_code)}
    return subprocess.run([PROJECT / "scripts/serve", *arguments], env=env, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(("flags", "profile"), [((), "quick"), (("--release",), "release")])
def test_serve_builds_a_profile_and_passes_on_the_other_arguments(tmp_path, flags, profile):
    done = serve(tmp_path, "--data-dir", "my data", *flags)
    assert f" --profile {profile} " in (tmp_path / "command").read_text()
    assert (done.returncode, done.stdout) == (0, "[standalone][--data-dir][my data]")


def test_a_failed_build_shows_its_error_and_starts_no_older_binary(tmp_path):
    done = serve(tmp_path, messages=["   Compiling holdfast v0.5.0", "error: no space left"], exit_code=101)
    assert (done.returncode, done.stdout) == (101, "")
    assert "error: no space left" in done.stderr
    assert "Compiling" not in done.stderr


def test_help_needs_no_build(tmp_path):
    assert "scripts/serve --release" in serve(tmp_path, "--help").stdout
    assert not (tmp_path / "command").exists()


def test_progress_counts_each_package_once_by_its_cost_and_continues_an_earlier_build(tmp_path):
    messages = [
        compiled("registry+https://example.com/index#tokio@1.0.0", fresh=True),
        compiled("path+file:///clone/crates/holdfast#0.5.0", kind="custom-build"),
        compiled("path+file:///clone/crates/roles/proxy#holdfast-proxy@0.5.0"),
        compiled("path+file:///clone/crates/roles/proxy#holdfast-proxy@0.5.0"),
        compiled("path+file:///clone/crates/holdfast#0.5.0"),
    ]
    packages = ["tokio", "holdfast-proxy", "holdfast", "holdfast-index", "tokio", "unlisted"]
    done = serve(tmp_path, packages=packages, messages=messages)
    costs = [QUICK_COSTS[name] for name in (*packages[:4], SMALL)]
    percents = [int(it) for it in re.findall(r"(\d+) % built, about .* left", done.stderr)]
    assert percents == [100 * sum(costs[:count]) // sum(costs) for count in (2, 3)]


def test_a_small_first_package_gives_no_time_left(tmp_path):
    earlier = compiled("path+file:///clone/crates/roles/proxy#holdfast-proxy@0.5.0", fresh=True)
    messages = [earlier, compiled("registry+https://example.com/index#unlisted@1.0.0")]
    done = serve(tmp_path, packages=["holdfast-proxy", "unlisted", "holdfast"], messages=messages)
    assert re.search(r"^ *\d+ % built$", done.stderr, re.MULTILINE)
    assert "left" not in done.stderr


@pytest.mark.parametrize(("seconds", "left"), [(10, "about a minute"), (120, "about 18 minutes")])
def test_the_time_left_follows_the_speed_of_the_machine(seconds, left):
    command = f"source scripts/serve.d/progress.sh && time_left {seconds} 100 880"
    assert subprocess.check_output(["bash", "-c", command], cwd=PROJECT, text=True) == f"{left}\n"


def test_the_costs_name_packages_that_exist():
    packages = {package["name"] for package in tomllib.loads((PROJECT / "Cargo.lock").read_text())["package"]}
    assert set(QUICK_COSTS) - packages == {SMALL}


def test_version_status_and_ready_line_name_the_same_build(start_server):
    server = start_server()
    [kind] = re.findall(r"^holdfast ready .* build=(release|quick|debug) ", server.log.read_text(), re.MULTILINE)
    assert build_kind(find_binary()) == kind
    _, version = run_holdfast("--version").stdout.split()
    assert re.fullmatch(r"\d+\.\d+\.\d+(\+[\w.-]+)?", version)
    assert version in run_holdfast("status", "--server", server.uri).stdout.split()


@pytest.mark.parametrize("benchmark", ["servers", "limits", "inserts.py"])
def test_benchmarks_refuse_the_quick_build(tmp_path, benchmark):
    binary = script(tmp_path / "holdfast", "#!/bin/sh\necho holdfast 0.5.0+1a2b3c4.quick\n")
    named = f"quick={binary}" if benchmark == "inserts.py" else binary
    command = [sys.executable, PROJECT / "benches" / benchmark, "--bin", named]
    done = subprocess.run(command, env={"PATH": os.environ["PATH"]}, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (1, "")
    assert "is a quick build" in done.stderr
