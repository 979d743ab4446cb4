"""What a released version has stored opens with this one, whole and unchanged, and so does a backup of it.

Each archive in `tests/released/` is what was left when a server was killed, or a backup of that server. The README in
that folder says which data the archives of each release have.
"""

from contextlib import closing, contextmanager
from pathlib import Path

import numpy as np
import pytest
import stored_compressed
import stored_divided
import stored_models
import stored_tenants
import stored_texts
from cluster import ALL_ROLES, run_cluster, share_folder
from embedding_server import serve_models, vector
from exact import assert_hits, best, recall, scores, sparse_scores
from pymilvus import MilvusClient
from released import LATER_VERSIONS, VERSIONS_BEFORE_LEVEL_4, VERSIONS_BEFORE_LEVEL_5, VERSIONS_BEFORE_LEVEL_6, unpack
from server import Server, run_holdfast
from stored_data import ALIVE, BITS, ROWS, UPSERTED, VECTORS, row, store


@contextmanager
def standalone(folder: Path, version: str | None, servers: list[Server], env: dict[str, str]):
    """A standalone server with stored data: that of a released version, or its own after a `kill -9`."""
    folder.mkdir(exist_ok=True)
    server = Server(folder / "data", folder / "log", env=env)
    servers.append(server)
    if version:
        unpack(f"standalone-{version}", server.data_dir)
    else:
        store(server.start().uri)
        stored_tenants.store(server.uri)
        server.kill9()
    try:
        yield server.start(), server.restart
    finally:
        servers.remove(server)
        if server.running():
            server.kill9()


@contextmanager
def cluster(folder: Path, version: str, servers: list[Server], env: dict[str, str]):
    """The cluster that a released version has stored: three processes with all roles, and their etcd."""
    unpack(f"cluster-{version}", folder)

    def prepare(cluster):
        share_folder(cluster)
        for node in cluster.nodes:
            node.env |= env

    with run_cluster(folder, ALL_ROLES, servers, prepare) as running:

        def restart():
            for node in running.nodes:
                node.stop()
            running.start_missing()

        yield running.nodes[0], restart


@contextmanager
def restored(folder: Path, version: str | None, servers: list[Server], env: dict[str, str]):
    """A new server made from a backup of such a server, which was running."""
    with standalone(folder / "before", version, servers, env) as (server, _):
        create = ("backup", "create", "all", "--to", str(folder / "backups"), "--server", server.grpc_address)
        done = run_holdfast(*create, timeout=120)
        assert done.returncode == 0, done.stderr
        # This is after the backup, so it must not come back.
        with closing(MilvusClient(server.uri)) as client:
            client.delete("stored", filter="id >= 0")
    with bootstrapped(folder, servers, env) as opened:
        yield opened


@contextmanager
def backup(folder: Path, version: str, servers: list[Server], env: dict[str, str]):
    """A new server made from the backup that a released version has written."""
    unpack(f"backup-{version}", folder / "backups")
    with bootstrapped(folder, servers, env) as opened:
        yield opened


@contextmanager
def bootstrapped(folder: Path, servers: list[Server], env: dict[str, str]):
    """A new server made from the backup `backups/all` in a folder."""
    data = folder / "restored"
    done = run_holdfast("bootstrap", "--from", str(folder / "backups" / "all"), "--data-dir", str(data), timeout=120)
    assert done.returncode == 0, done.stderr
    server = Server(data, folder / "restored.log", env=env)
    servers.append(server)
    try:
        yield server.start(), server.restart
    finally:
        servers.remove(server)
        if server.running():
            server.kill9()


def stored_fixture(versions):
    """Makes the fixture `stored`, with a case for each way to open the data of each version. `None` stands for the
    binary under test.
    """
    cases = {}
    for version in versions:
        kinds = [standalone, restored]
        if version:
            kinds.append(cluster)
        if version in LATER_VERSIONS:
            kinds.append(backup)
        cases |= {f"{kind.__name__} {version or 'this version'}": (kind, version) for kind in kinds}

    @pytest.fixture(scope="module", params=cases)
    def stored(request, tmp_path_factory, _servers):
        """A server with the stored data, a function that restarts it, its model server, and its case."""
        kind, version = cases[request.param]
        folder = tmp_path_factory.mktemp("stored")
        with serve_models() as models, kind(folder, version, _servers, stored_models.environment(models)) as opened:
            yield *opened, models, kind, version

    return stored


def readable(found: dict) -> dict:
    """A row from pymilvus in the form in which it was written."""
    return found | {
        "v": np.asarray(found["v"], np.float32).tolist(),
        "b": b"".join(found["b"]) if isinstance(found["b"], list) else found["b"],
        "s": dict(found["s"]),
        "arr": list(found["arr"]),
    }


class StoredDataChecks:
    """The tests that a module inherits after it has defined the fixture `stored`."""

    @pytest.fixture
    def client(self, stored):
        """A client of the server."""
        with closing(MilvusClient(stored[0].uri)) as made:
            yield made

    def test_every_row_has_its_values(self, client):
        found = client.query("stored_alias", filter="id >= 0", output_fields=["*"], limit=ROWS)
        assert sorted(r["id"] for r in found) == ALIVE
        for one in found:
            assert readable(one) == row(one["id"], int(one["id"] in UPSERTED))

    @pytest.mark.parametrize(
        ("filter", "passes"),
        [
            ('name like "Zoë 5 %"', lambda i: i % 97 == 5),
            ("n < -999999999900", lambda i: 3 * i < 100),
            ('j["a"]["b"] == 4', lambda i: i % 11 == 4),
            ("array_contains(arr, 8)", lambda i: i % 9 == 8),
            ("opt is null", lambda i: i % 5 == 0),
            ('extra == "dyn12"', lambda i: i % 13 == 12),
            ("gen == 1", lambda i: i in UPSERTED),
        ],
    )
    def test_filters_find_the_rows(self, client, filter, passes):
        found = client.query("stored", filter=filter, output_fields=["id"])
        assert sorted(r["id"] for r in found) == [i for i in ALIVE if passes(i)]

    def test_vectors_find_their_neighbours(self, client):
        alive = np.isin(np.arange(ROWS), ALIVE)
        queries = VECTORS[:280:7] + np.float32(0.01)
        hits = client.search(
            "stored", queries.tolist(), anns_field="v", limit=10, search_params={"params": {"ef": 128}}
        )
        truth = [best(scores(VECTORS, query, "L2"), "L2", 10, alive).tolist() for query in queries]
        assert recall([[hit["id"] for hit in one] for one in hits], truth) >= 0.97

        hits = client.search("stored", [BITS[1500].tobytes()], anns_field="b", limit=10)[0]
        assert_hits(hits, scores(BITS, BITS[1500], "HAMMING"), "HAMMING", 10, allowed=alive)

        sparse = [row(i)["s"] for i in range(ROWS)]
        hits = client.search("stored", [sparse[1500]], anns_field="s", limit=5)[0]
        assert_hits(hits, sparse_scores(sparse, sparse[1500]), "IP", 5, allowed=alive)

    def test_definitions_are_complete(self, stored, client):
        assert sorted(client.list_indexes("stored")) == ["b", "n", "name", "s", "v"]
        with closing(MilvusClient(stored[0].uri, db_name="other")) as other:
            assert sorted(other.list_partitions("quick")) == ["_default", "p2"]
            assert other.query("quick", output_fields=["count(*)"])[0]["count(*)"] == 51
            found = other.query("quick", filter='id != ""', partition_names=["p2"], output_fields=["id"])
            assert [r["id"] for r in found] == ["in2"]

    def test_texts_indexes_and_users_answer_as_they_did(self, stored, client):
        *_, kind, version = stored
        if version not in LATER_VERSIONS:
            assert not client.has_collection("texts")
            return
        alive, text = stored_texts.ALIVE, stored_texts.text

        def found(filter):
            return sorted(r["id"] for r in client.query("texts", filter=filter, output_fields=["id"]))

        assert found("text_match(body, 'lot5')") == [i for i in alive if i % 37 == 5]
        assert found("phrase_match(body, 'mill lot1')") == [i for i in alive if " mill lot1 " in text(i)]
        munich = [i for i in alive if i % 5 == 3]
        assert found("text_match(body, 'Mu\u0308nchen')") == munich
        # The first analyzers end a word at a combining mark, in their index and in fresh rows alike.
        assert found("text_match(body, 'nchen')") == (munich if version == "383e80d7" else [])
        assert found("text_match(body, 'नमस्ते')") == [i for i in alive if i % 5 == 4]
        assert found('j["k"] == 7') == [i for i in alive if i % 19 == 7]
        assert found("added is not null") == list(range(stored_texts.FLUSHED, stored_texts.ROWS))
        hits = client.search("texts", ["lot11"], anns_field="terms", limit=100)[0]
        assert sorted(hit["id"] for hit in hits) == [i for i in alive if i % 37 == 11]
        hits = client.search("texts", stored_texts.VECTORS[200:220].tolist(), anns_field="v", limit=1)
        assert [one[0]["id"] for one in hits] == list(range(200, 220))
        if kind in (standalone, cluster):
            assert client.describe_user(stored_texts.USER)["roles"] == (stored_texts.ROLE,)
            (granted,) = client.describe_role(stored_texts.ROLE)["privileges"]
            assert (granted["privilege"], granted["object_name"]) == ("CollectionReadOnly", "texts")

    def test_each_namespace_has_its_own_rows(self, stored, client):
        *_, version = stored
        if version in VERSIONS_BEFORE_LEVEL_4:
            assert not client.has_collection("tenants")
            return
        assert sorted(client.list_partitions("tenants")) == sorted(stored_tenants.ALIVE)
        for namespace, keys in (stored_tenants.ALIVE | {stored_tenants.DROPPED: []}).items():
            found = client.query("tenants", filter="id >= 0", output_fields=["*"], namespace=namespace)
            assert list(found) == [stored_tenants.row(namespace, key) for key in keys]
            hits = client.search("tenants", [[0.0, 0.0]], limit=3, namespace=namespace)[0]
            assert [hit["id"] for hit in hits] == list(keys[:3])

    def test_a_divided_shard_is_searched_in_its_near_segments(self, stored, client):
        server, *_, kind, version = stored
        name = stored_divided.NAME
        if version is None or version in VERSIONS_BEFORE_LEVEL_4:
            assert not client.has_collection(name)
            return
        assert [r["id"] for r in client.query(name, filter="id >= 0", output_fields=["id"])] == stored_divided.ALIVE
        keys = stored_divided.ALIVE[::50]
        visits = "holdfast_query_node_searched_segments_total"
        before = server.metric(visits)
        hits = client.search(name, stored_divided.VECTORS[keys], limit=1)
        assert [one[0]["id"] for one in hits] == keys
        # In a cluster, another node may have done the search.
        if kind is not cluster:
            assert 0 < (server.metric(visits) - before) / len(keys) < len(client.list_persistent_segments(name))

    def test_compressed_texts_and_vectors_in_16_bits_answer_as_they_did(self, stored, client):
        *_, version = stored
        name, keys = stored_compressed.NAME, range(stored_compressed.ROWS)
        if version is None or version in VERSIONS_BEFORE_LEVEL_6:
            assert not client.has_collection(name)
            return
        rounded = stored_compressed.VECTORS.astype(np.float16).tolist()
        rows = client.query(name, filter="id >= 0", output_fields=["*"])
        assert list(rows) == [stored_compressed.row(key) | {"v": rounded[key]} for key in keys]
        for word in stored_compressed.SENTENCES:
            found = client.query(name, filter=f"text_match(body, '{word}')", output_fields=["id"])
            with_word = [key for key in keys if stored_compressed.word(key) == word]
            assert [r["id"] for r in found] == with_word
            hits = client.search(name, [word], anns_field="terms", limit=len(keys))[0]
            assert sorted(hit["id"] for hit in hits) == with_word
        hits = client.search(name, stored_compressed.VECTORS[::50], anns_field="v", limit=1)
        assert [(one[0]["id"], one[0]["distance"]) for one in hits] == [(key, 0) for key in keys[::50]]

    def test_a_change_of_model_goes_on_where_it_was(self, stored, client):
        server, _, models, _, version = stored
        name, texts = stored_models.NAME, [stored_models.text(key) for key in range(stored_models.ROWS)]
        if version is None or version in VERSIONS_BEFORE_LEVEL_5:
            assert not client.has_collection(name)
            return
        # The local model comes from the object store.
        hits = client.search(name, ["kitten 1"], limit=20, output_fields=["text"])[0]
        assert [hit["text"].split()[0] for hit in hits] == ["kitten"] * 20

        done = run_holdfast("models", "switch", name, "--server", server.grpc_address, timeout=120)
        assert done.returncode == 0, done.stderr
        rows = client.query(name, "id >= 0", output_fields=["text", "vector"])
        assert [(one["text"], list(one["vector"])) for one in rows] == [(one, vector(one, "digits")) for one in texts]
        embedded_now = {text for *_, asked in models.seen for text in asked} & set(texts)
        assert len(embedded_now) == stored_models.ROWS - stored_models.EMBEDDED

    def test_new_writes_join_the_old_ones(self, stored):
        server, restart, *_ = stored
        new = ROWS + 1
        with closing(MilvusClient(server.uri)) as client:
            client.insert("stored", [row(0) | {"id": new}])
            client.delete("stored", ids=[1, 2999])
        restart()
        with closing(MilvusClient(server.uri)) as client:
            found = client.query("stored", filter="id >= 0", output_fields=["id"], limit=ROWS)
            assert sorted(r["id"] for r in found) == [i for i in ALIVE if i not in (1, 2999)] + [new]
            client.delete("stored", ids=[new])
            client.upsert("stored", [row(1), row(2999)])
