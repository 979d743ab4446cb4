"""Libraries that are built on Milvus, as their users call them. They run in environments of their own."""

import shutil
import subprocess
import sys

import client_polling
import pytest
from environments import FOLDER, environment, run
from server import PROJECT, find_binary

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

PACKAGE = PROJECT / "deploy" / "python" / "src"


def run_tests(arguments, folder, **variables):
    """Runs the tests of the library whose sources are in `folder`."""
    shutil.copy(client_polling.__file__, folder)
    command = [environment("requirements.txt"), "-m", "pytest", "-p", "client_polling", "-q", "--tb=short"]
    run([*command, *arguments], folder, **variables)


def sources(package: str, folder):
    """Unpacks the source distribution of a package, at the version in requirements.txt. Gives its top folder."""
    (pin,) = (
        line for line in (FOLDER / "requirements.txt").read_text().splitlines() if line.startswith(f"{package}==")
    )
    downloads = PROJECT / "target" / "libraries" / "sources"
    name = pin.replace("-", "_").replace("==", "-")
    file = downloads / f"{name}.tar.gz"
    if not file.exists():
        pip = [sys.executable, "-m", "pip", "--quiet"]
        subprocess.run([*pip, "download", "--no-deps", "--no-binary", package, "--dest", downloads, pin], check=True)
    subprocess.run(["tar", "-C", folder, "--no-same-owner", "-xf", file], check=True)
    return folder / name


@pytest.mark.parametrize("library", ["mem0", "memsearch", "langchain", "haystack", "llama_index"])
def test_a_library_stores_finds_and_deletes(library, client, server, new_name, tmp_path):
    python = environment("llama-index.txt" if library == "llama_index" else "requirements.txt")
    collection = new_name(library)
    try:
        run([python, FOLDER / "sessions.py", library, server.uri, collection, tmp_path], tmp_path)
    finally:
        # Some libraries make further collections, whose names begin with this one.
        for name in client.list_collections():
            if name.startswith(collection):
                client.drop_collection(name)


@pytest.mark.process
def test_the_tests_of_milvus_haystack_pass(server, tmp_path):
    folder = sources("milvus-haystack", tmp_path)
    # They have no setting for the address.
    for file in folder.glob("tests/test_*.py"):
        text, default = file.read_text(), "http://localhost:19530"
        assert default in text, file
        file.write_text(text.replace(default, server.uri))
    run_tests(["tests"], folder)


@pytest.mark.process
def test_the_tests_of_memsearch_pass(server, tmp_path):
    """Those that store something and need no model. Most open a local file, so the Python package starts servers."""
    names = ("store", "store_server_integration", "read_only_missing", "embed_batching", "cli_recall_workflow")
    files = [f"tests/test_{name}.py" for name in names]
    # One expects `row_count` to leave out rows that are not flushed. Two expect the same bytes in the data directory
    # after a restart, but each start writes a log and takes a new epoch.
    others = "not mixed_visibility and not search_missing_collection_preserves_existing_database"
    # This also reaches the programs that the tests start.
    (tmp_path / "sitecustomize.py").write_text("import holdfast\nholdfast.replace_milvus_lite()\n")
    run_tests(
        ["-k", others, *files],
        sources("memsearch", tmp_path),
        PYTHONPATH=f"{tmp_path}:{PACKAGE}",
        HOLDFAST_BIN=str(find_binary()),
        MEMSEARCH_TEST_MILVUS_URI=server.uri,
    )


@pytest.mark.process
def test_the_python_package_leaves_a_database_of_milvus_lite_alone(tmp_path, monkeypatch):
    program = "import pymilvus; pymilvus.MilvusClient('lite.db').create_collection('books', dimension=4)"
    run([environment("requirements.txt"), "-c", program], tmp_path)
    files = set(tmp_path.rglob("*"))
    monkeypatch.setenv("HOLDFAST_BIN", str(find_binary()))
    monkeypatch.syspath_prepend(PACKAGE)
    import holdfast

    with pytest.raises(holdfast.ServerError, match="files of another program"), holdfast.Server(tmp_path / "lite.db"):
        pass
    assert set(tmp_path.rglob("*")) == files
