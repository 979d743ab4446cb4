"""Runs the recipes of the guide on moving in. Needs Postgres with pgvector on the PATH."""

import json
import os
import re
import shutil
import subprocess
import tempfile
from contextlib import contextmanager

import pytest
from environments import environment, run
from server import PROJECT, find_binary, wait_until
from shell import Shell

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]

#: More than a page of each recipe.
ROWS = [(n, f'row {n},\n"größer"', [n + place / 8 for place in range(8)]) for n in range(1003)]


@pytest.fixture
def follow(start_server, tmp_path):
    """Runs the recipe of a store, and compares all rows. `setup` is Python that fills the store with `rows`."""

    def follow(store, setup=None, **variables):
        section = (PROJECT / "docs/guides/moving-in.md").read_text().split(f"## {store}\n")[1].split("\n## ")[0]
        code = dict(re.findall(r"```(\w+)\n(.*?)```", section, re.DOTALL))
        if setup:
            (tmp_path / "save.py").write_text("\n".join([f"rows = {ROWS}", *setup, code["python"]]))
            run([environment("stores.txt"), "save.py"], tmp_path)
        shell = Shell(start_server())
        script = f'holdfast() {{ "{find_binary()}" "$@"; }}\n{code["sh"]}'
        run(["sh", "-ec", script], tmp_path, HOLDFAST_SERVER=shell.server.grpc_address, **variables)
        found = shell("query", "docs", "--fields", "text,vector", "--limit", 2000)
        values = [(row.pop("text"), row.pop("vector"), *map(int, row.values())) for row in found]
        assert sorted((key, text, vector) for text, vector, key in values) == ROWS
        assert shell("search", "docs", ROWS[0][2])[0]["entity"]["text"] == ROWS[0][1]

    return follow


@contextmanager
def running(command, **options):
    with subprocess.Popen(command, **options) as process:
        try:
            yield
        finally:
            process.terminate()


def has_pgvector():
    if not (shutil.which("initdb") and shutil.which("pg_config")):
        return False
    shared = subprocess.run(["pg_config", "--sharedir"], capture_output=True, text=True).stdout.strip()
    return os.path.exists(f"{shared}/extension/vector.control")


@pytest.mark.skipif(not has_pgvector(), reason="needs Postgres with pgvector: run `scripts/test release stores`")
def test_pgvector(follow):
    # Postgres refuses to run as root.
    user = "nobody" if os.geteuid() == 0 else None
    with tempfile.TemporaryDirectory() as folder:
        shutil.chown(folder, user or os.geteuid())
        subprocess.run(
            ["initdb", "--no-sync", "-E", "UTF8", "-U", "postgres", folder], user=user, cwd=folder, check=True
        )
        login = {"PGHOST": folder, "PGUSER": "postgres"}
        with running(["postgres", "-D", folder, "-k", folder, "-h", ""], user=user, cwd=folder):
            wait_until("Postgres is ready", lambda: subprocess.call(["pg_isready"], env=os.environ | login) == 0)
            values = ",".join(f"({key}, '{text}', '{vector}')" for key, text, vector in ROWS)
            table = "CREATE EXTENSION vector; CREATE TABLE docs (id bigint, text text, vector vector(8));"
            subprocess.run(
                ["psql"], input=f"{table} INSERT INTO docs VALUES {values}".encode(), env=os.environ | login, check=True
            )
            follow("pgvector", **login)


def test_qdrant(follow):
    follow(
        "Qdrant",
        [
            "from qdrant_client import QdrantClient, models",
            "client = QdrantClient(':memory:')",
            "client.create_collection('docs', models.VectorParams(size=8, distance='Euclid'))",
            "client.upsert('docs', [models.PointStruct(id=k, vector=v, payload={'text': t}) for k, t, v in rows])",
        ],
    )


def test_chroma(follow):
    follow(
        "Chroma",
        [
            "import chromadb",
            "client = chromadb.PersistentClient('chroma')",
            "keys, texts, vectors = map(list, zip(*rows))",
            "client.create_collection('docs', embedding_function=None).add([*map(str, keys)], vectors, None, texts)",
        ],
    )


def test_elasticsearch(follow, tmp_path):
    hits = [{"_index": "docs", "_id": f"{k}", "_score": 1.0, "_source": {"text": t, "vector": v}} for k, t, v in ROWS]
    pages = [{"_scroll_id": "a", "hits": {"hits": it}} for it in (hits[:1000], hits[1000:])]
    (tmp_path / "docs.json").write_text("\n".join(map(json.dumps, pages)))
    follow("Elasticsearch")


def test_pinecone(follow, tmp_path):
    records = [{"id": f"{key}", "vector": vector, "metadata": {"text": text}} for key, text, vector in ROWS]
    (tmp_path / "docs.jsonl").write_text("\n".join(map(json.dumps, records)))
    follow("Pinecone")
