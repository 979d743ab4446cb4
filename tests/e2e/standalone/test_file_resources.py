"""Files of words that analyzers name."""

from contextlib import closing

import pytest
from backups import Operator
from expect import PARAMETER, refused
from pymilvus import MilvusClient
from rest_client import Rest
from stop_words import ANALYZER, create

pytestmark = pytest.mark.process


def matched(client, name: str) -> list[str]:
    return [word for word in ("red", "car") if client.query(name, f"text_match(text, '{word}')")]


def test_a_collection_keeps_the_words_that_its_file_had(start_server, tmp_path):
    folder = tmp_path / "files"
    (folder / "en").mkdir(parents=True)
    file = folder / "en" / "stop.txt"
    # Larger than a definition may be.
    file.write_text("red\n" + "".join(f"{'x' * 90}{i}\n" for i in range(7000)))
    (folder / "large.txt").write_text("x" * 2**20)
    (tmp_path / "outside.txt").write_text("car")
    server = start_server(env={"HOLDFAST_IMPORT__LOCATION": str(folder)})
    operator = Operator(server, tmp_path / "backups")
    with closing(MilvusClient(server.uri)) as client:
        with refused(PARAMETER, "stop not found"):
            create(client, "cars")
        for path in ("absent.txt", "../outside.txt", "large.txt"):
            with refused(PARAMETER, path):
                client.add_file_resource("stop", path)
        for _ in range(2):
            client.add_file_resource("stop", "en/stop.txt")
        with refused(PARAMETER, "already exists"):
            client.add_file_resource("stop", str(file))
        file.write_text("car")
        assert client.run_analyzer("red car", ANALYZER).tokens == ["car"]
        for _ in range(2):
            create(client, "cars")
        assert "xxx" not in str(client.describe_collection("cars"))
        client.insert("cars", [{"id": 1, "v": [0.0, 0.0], "text": "red car"}])
        with refused(PARAMETER, "still in use: 1"):
            client.remove_file_resource("stop")
        operator.create("b")
    server.kill9()
    server.start()
    with closing(MilvusClient(server.uri)) as client, closing(Rest(server.uri)) as rest:
        assert [(it.name, it.path) for it in client.list_file_resources()] == [("stop", "en/stop.txt")]
        client.drop_collection("cars")
        rest("file_resources/remove", name="stop")
        assert rest("file_resources/list") == []
        # The same name, with the other word.
        assert rest.send("POST", "file_resources/add", '{"name": "stop", "path": "en/stop.txt"}')[1]["code"] == 0
        create(client, "colors")
        client.insert("colors", [{"id": 1, "v": [0.0, 0.0], "text": "red car"}])
        operator.restore("collection cars", "b")
        assert (matched(client, "cars"), matched(client, "colors")) == (["car"], ["red"])
        analyzed = rest("common/run_analyzer", text=["red car"], collectionName="cars", fieldName="text")
        assert analyzed == {"results": [{"tokens": [{"token": "car"}]}]}
