"""The examples of the guides run, and print what the guides show.

The `python`, `js` and `sh` blocks of a page run in order, in one namespace and one folder. A `text` block directly below one
is its output, in which `…` stands for any text. The line `<!-- not run: REASON -->` above a block leaves it out.
"""

import io
import os
import re
import subprocess
from contextlib import closing, redirect_stdout

import pytest
from pymilvus import MilvusClient
from server import PROJECT, Server, find_binary, inherited_environment
from tei_server import Models

pytestmark = pytest.mark.process

#: These pages need a browser or other stores. test_console.py and test_moving_in.py cover them.
TESTED_ELSEWHERE = ("console", "moving-in")
GUIDES = sorted(page for page in PROJECT.glob("docs/guides/*.md") if page.stem not in TESTED_ELSEWHERE)
EXAMPLE = re.compile(
    r"^(?P<not_run><!-- not run: [^\n]+ -->\n+)?```(?P<language>python|js|sh)\n(?P<code>.*?)^```\n"
    r"(?:\n```text\n(?P<shown>.*?)^```\n)?",
    re.DOTALL | re.MULTILINE,
)


@pytest.fixture(scope="module")
def guides_server(tmp_path_factory):
    """One server for all pages. A mock stands in for every model, so nothing is downloaded."""
    folder = tmp_path_factory.mktemp("guides")
    (folder / "imports").mkdir()
    with Models(dim=384) as models:
        env = {"HOLDFAST_MODELS__HUB_URL": "", "HOLDFAST_IMPORT__LOCATION": str(folder / "imports")}
        server = Server(folder / "data", folder / "log", env=env | models.env("30s")).start()
        yield server
        server.stop()


@pytest.fixture
def run(page, guides_server, start_server, holdfast, tmp_path, monkeypatch):
    """Runs a block of the page and returns what it printed. Each page finds the server empty."""
    stand_ins = {
        "127.0.0.1:19530": guides_server.grpc_address,
        "/srv/imports": guides_server.env["HOLDFAST_IMPORT__LOCATION"],
        '"provider": "local"': '"provider": "tei"',
        " --model intfloat/e5-small-v2": "",
    }
    if page.stem == "migrating":
        source = start_server()
        stand_ins["http://milvus:19530"] = source.uri
        with closing(MilvusClient(source.uri)) as client:
            client.create_collection("books", dimension=2)
            client.insert("books", [{"id": key, "vector": [1.0, key]} for key in range(100)])

    (tmp_path / "examples").symlink_to(PROJECT / "examples")
    (tmp_path / "holdfast").symlink_to(find_binary().resolve())
    monkeypatch.chdir(tmp_path)
    env = inherited_environment()
    env |= {"PATH": f"{tmp_path}:{os.environ['PATH']}", "HOLDFAST_SERVER": guides_server.grpc_address}
    env["NODE_PATH"] = str(PROJECT / "tests/node/node_modules")
    namespace = {}

    def run(language, code):
        for written, stand_in in stand_ins.items():
            code = code.replace(written, stand_in)
        if language == "python":
            with redirect_stdout(io.StringIO()) as printed:
                exec(code, namespace)
            return printed.getvalue()
        command = ["node", "-e", code] if language == "js" else ["bash", "-euo", "pipefail", "-c", code]
        done = subprocess.run(command, env=env, input="", capture_output=True, text=True, check=False)
        assert done.returncode == 0, code + done.stdout + done.stderr
        return done.stdout

    yield run
    if "client" in namespace:
        namespace["client"].close()
    with closing(MilvusClient(guides_server.uri)) as client:
        for name in client.list_collections():
            client.drop_collection(name)


def matches(shown: str, printed: str) -> bool:
    """Ignores the amount of white space, because the widths of columns depend on what `…` leaves out."""
    pattern = ".*".join(re.escape(part.strip()) for part in " ".join(shown.split()).split("…"))
    return re.fullmatch(pattern, " ".join(printed.split())) is not None


@pytest.mark.parametrize("page", GUIDES, ids=lambda page: page.stem)
def test_a_guide_prints_what_it_shows(page, run):
    text = page.read_text()
    examples = [example for example in EXAMPLE.finditer(text) if not example["not_run"]]
    compared = sum(example["shown"] is not None for example in examples)
    assert compared == text.count("```text\n") > 0, "a guide shows outputs, each directly below an example that runs"
    for example in examples:
        printed = run(example["language"], example["code"])
        if shown := example["shown"]:
            assert matches(shown, printed), f"{example['code']}\nshows:\n{shown}\nbut printed:\n{printed}"
