"""The console, used in a browser."""

import csv
import json
import re
import urllib.error
import urllib.request
from datetime import datetime

import numpy as np
import pyarrow.parquet as pq
import pytest
from admin_api import AdminApi
from backups import moment
from browser import button, confirm, enter, field, link, log_in, new_page, overtype, run_browser, save_download
from playwright.sync_api import expect
from pymilvus import DataType, MilvusClient
from s3 import S3
from server import Server, wait_until
from shell import Shell

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(600)]

PASSWORD = "console-password"
HTML = "<img src=x onerror=\"document.title='taken'\"><b>bold</b>"
#: A double can't tell this key from its neighbours.
LARGE = 2**62 + 1


@pytest.fixture(scope="module")
def browser():
    with run_browser() as running:
        yield running


@pytest.fixture
def provoked():
    """Parts of the refusals that a test provokes. Firefox reports those like errors of scripts."""
    return []


@pytest.fixture
def page(browser, provoked):
    """A tab in which no script may fail."""
    tab = new_page(browser)
    errors = []
    tab.on("pageerror", lambda error: errors.append(error))
    yield tab
    tab.context.close()
    assert not [error for error in errors if not any(part in error.message for part in provoked)]


def serve(folder, servers, env):
    running = Server(folder / "data", folder / "log", env=env).start(120)
    servers.append(running)
    yield running
    servers.remove(running)
    if running.running():
        running.kill9()


@pytest.fixture(scope="module")
def open_server(tmp_path_factory, _servers):
    """A server without logins. Only the first visit uses the database `default`."""
    yield from serve(tmp_path_factory.mktemp("open"), _servers, {})


@pytest.fixture(scope="module")
def closed_server(tmp_path_factory, _servers):
    """A server with logins and an audit log."""
    folder = tmp_path_factory.mktemp("closed")
    env = {
        "HOLDFAST_AUTH__ENABLED": "true",
        "HOLDFAST_AUTH__ROOT_PASSWORD": PASSWORD,
        "HOLDFAST_AUDIT__FILE": str(folder / "audit"),
    }
    yield from serve(folder, _servers, env)


def books(server, database, rows=None, **options) -> MilvusClient:
    """A client of a new database that has the collection `books`, by default with the keys 0 to 49."""
    client = MilvusClient(server.uri, dedicated=True, **options)
    client.create_database(database)
    client.use_database(database)
    client.create_collection("books", dimension=2, metric_type="L2", consistency_level="Strong", description=HTML)
    client.insert("books", rows or [{"id": i, "vector": [i, 0], "title": f"book {i}"} for i in range(50)])
    return client


def count(client) -> int:
    return client.query("books", output_fields=["count(*)"])[0]["count(*)"]


def test_a_first_visit(page, open_server):
    address = f"{open_server.http}/ui/"
    assert f" console={address}\n" in open_server.log.read_text()
    asked = []
    page.on("request", lambda request: asked.append(request.url))
    page.goto(address)
    expect(page.get_by_text("No collections in default")).to_be_visible()
    button(page, "Create a sample").click()
    confirm(page, "Create")
    button(page, "Next").click()
    expect(page.get_by_text("21\N{EN DASH}40 of 600")).to_be_visible()
    expect(button(page, "Row 21")).to_be_visible()

    link(page, "Search").click()
    enter(page, "Search for", "galaxy")
    expect(field(page, "Hits").get_by_role("listitem").filter(has_text="Galaxy")).to_have_count(10)

    link(page, "Map").click()
    expect(page.get_by_role("listitem").filter(has_text="science fiction")).to_be_visible()
    page.get_by_role("application").press("ArrowRight")
    page.keyboard.press("Enter")
    expect(page.get_by_role("dialog", name="Row 1")).to_contain_text("genre")
    page.keyboard.press("Escape")

    for name, text in {
        "Nodes": "default.sample_books",
        "Activity": "Latency of reads",
        "Jobs": "No jobs",
        "Protection": "No known copy is in another region",
        "Backups": "No backups here",
        "Regions": "This is the only site",
        "Roles": "(every user)",
    }.items():
        link(field(page, "Pages"), name).click()
        expect(page.get_by_role("main")).to_contain_text(text)
    assert all(url.startswith(f"{open_server.http}/") for url in asked)


def test_searches_by_a_row_and_by_a_vector(page, open_server):
    rows = [{"id": LARGE + i, "vector": [i * i, 0]} for i in range(30)]
    books(open_server, "searches", rows).close()
    page.goto(f"{open_server.http}/ui/#/collection?db=searches&name=books")
    link(page, f"Similar to {LARGE + 4}").click()
    keys = field(page, "Hits").get_by_role("button")
    expect(keys.nth(1)).to_have_text(str(LARGE + 3))

    field(page, "Search by").select_option("Vector")
    field(page, "Explain").check()
    field(page, "Filter").fill(f"id > {LARGE + 27}")
    enter(page, "Search for", "[0, 0]")
    expect(keys).to_have_text([str(LARGE + 28), str(LARGE + 29)])
    expect(field(page, "What the server did")).to_contain_text("Passed the filter")
    enter(page, "Search for", "[0, 0, 0]")
    expect(page.get_by_role("alert")).to_contain_text("dim")


def test_structs_are_in_the_schema_and_in_the_rows(page, open_server):
    client = books(open_server, "structs")
    struct = client.create_struct_field_schema()
    struct.add_field("page", DataType.INT32).add_field("v", DataType.FLOAT_VECTOR, dim=2)
    client.add_collection_struct_field("books", "parts", struct, max_capacity=4, nullable=True)
    client.insert("books", {"id": 0, "vector": [0, 0], "parts": [{"page": 7, "v": [0.5, 1]}]})
    parts = [{"page": 1, "v": [0, 1]}] * 3
    client.insert("books", [{"id": i, "vector": [i, 0], "parts": parts} for i in range(1, 31)])
    client.close()
    page.goto(f"{open_server.http}/ui/#/collection?db=structs&name=books")
    expect(page.get_by_role("cell", name='[{"page":7}]')).to_be_visible()
    button(page, "Row 0").click()
    expect(page.get_by_role("dialog", name="Row 0")).to_contain_text('"v": [0.5, 1.0]')
    page.keyboard.press("Escape")
    enter(page, "Filter", "element_filter(parts, $[page] == 1)")
    expect(page.get_by_text("1\N{EN DASH}20 of 30")).to_be_visible()
    button(page, "Next").click()
    expect(page.get_by_text("21\N{EN DASH}30 of 30")).to_be_visible()
    link(page, "Schema").click()
    expect(page.get_by_role("row").filter(has_text="parts[v]")).to_contain_text("ArrayOfVector<FloatVector(2)>(4)")


def test_vectors_in_structs_are_searched_by_element_and_by_list(page, open_server):
    client = books(open_server, "tokens")
    struct = client.create_struct_field_schema()
    index = client.prepare_index_params()
    for name, metric in (("chunk", "L2"), ("token", "MAX_SIM_IP")):
        struct.add_field(name, DataType.FLOAT_VECTOR, dim=2)
        index.add_index(f"parts[{name}]", index_type="HNSW", metric_type=metric)
    schema = client.create_schema().add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("parts", DataType.ARRAY, element_type=DataType.STRUCT, struct_schema=struct, max_capacity=2)
    client.create_collection("texts", schema=schema, index_params=index)
    vectors = {1: [[1, 0], [0, 4]], 2: [[2, 0], [0, 5]]}
    client.insert("texts", [{"id": i, "parts": [{"chunk": v, "token": v} for v in vectors[i]]} for i in vectors])
    client.close()
    page.goto(f"{open_server.http}/ui/#/collection?db=tokens&name=texts&tab=search")
    hits = field(page, "Hits")
    enter(page, "Search for", "[0, 0]")
    expect(hits.get_by_role("button")).to_have_text(["1", "2", "1", "2"])
    expect(hits).to_contain_text("offset")
    field(page, "In the field").select_option("parts[token]")
    assert field(page, "Search for").get_attribute("placeholder").startswith("[[")
    enter(page, "Search for", "[[1, 0], [0, 1]]")
    expect(hits.get_by_role("button")).to_have_text(["2", "1"])
    expect(hits).to_contain_text("7.0000")


def rows_shown(page):
    """The count in the summary of a collection."""
    return page.locator("#row-count")


def download(page, form, folder):
    button(page, "Download").click()
    field(page, "Format").select_option(form)
    return save_download(page, lambda: confirm(page, "Download"), folder)


def test_a_file_becomes_a_collection_and_a_file_again(page, open_server, tmp_path):
    client = books(open_server, "files")
    file = tmp_path / "faq.csv"
    file.write_text(f"id,zip,answer\n{LARGE},01234,Reset your password\n{LARGE + 1},99999,Call us,too many\n")
    page.goto(f"{open_server.http}/ui/#/import?db=files")
    field(page, "Files").set_input_files(file)
    expect(page.get_by_role("alert")).to_contain_text("line 3")
    file.write_text(file.read_text().replace(",too many", ""))
    field(page, "Files").set_input_files(file)
    expect(field(page, "Type of zip")).to_have_value("varchar")
    expect(field(page, "Search answer by keywords")).to_be_checked()
    overtype(page, "Field for answer", "reply")
    expect(page.get_by_role("cell", name="reply_bm25", exact=True)).to_be_visible()
    assert client.list_collections() == ["books"]
    button(page, "Import").click()
    expect(rows_shown(page)).to_have_text("2")
    saved = download(page, "Parquet", tmp_path)
    wanted = {"id": [LARGE, LARGE + 1], "zip": ["01234", "99999"]}
    assert pq.read_table(saved, columns=list(wanted)).to_pydict() == wanted

    client.delete("faq", ids=[LARGE])
    tabs = field(page, "Views of the collection")
    link(tabs, "Import").click()
    expect(rows_shown(page)).to_have_text("1")
    field(page, "Files").set_input_files(saved)
    expect(page.get_by_text("2 rows for the existing collection faq")).to_be_visible()
    button(page, "Import").click()
    expect(button(page, f"Row {LARGE}")).to_be_visible()
    link(tabs, "Search").click()
    enter(page, "Search for", "password")
    expect(field(page, "Hits").get_by_role("button")).to_have_text([str(LARGE)])
    client.close()


def test_documents_become_passages(page, open_server, tmp_path):
    client = books(open_server, "documents")
    files = {"leave.md": "# Leave\n\n## Holidays\n\nYou have 25 days.", "kitchen.txt": "Cleaned on Fridays."}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    page.goto(f"{open_server.http}/ui/#/import?db=documents")
    field(page, "Files").set_input_files([tmp_path / name for name in files])
    expect(page.get_by_text("2 passages for the new collection leave")).to_be_visible()
    expect(field(page, "Search text by keywords")).to_be_checked()
    button(page, "Import").click()
    expect(rows_shown(page)).to_have_text("2")
    (hits,) = client.search("leave", ["leave"], output_fields=["path"], consistency_level="Strong")
    assert [hit["path"] for hit in hits] == ["leave.md"]
    client.close()


def test_downloaded_csv_keeps_text_as_text(page, open_server, tmp_path):
    guarded = [
        "=1+1",
        "+1",
        "-2",
        "@SUM(A1)",
        "\t=1",
        "\r=1",
        " =1",
        "01234",
        "1-2",
        "1e5",
        "TRUE",
        "SEPT2",
        "#N/A",
        "'a",
    ]
    plain = ["Märchen", 'say "hi",=1\nand go\\', "May I", ""]
    rows = [
        {"id": LARGE + i, "vector": [i, 0], "=text": text, "n": -i, "more": {"big": LARGE}}
        for i, text in enumerate(guarded + plain)
    ]
    books(open_server, "sheets", [{"id": 0, "vector": [0, 0]}, *rows]).close()
    page.goto(f"{open_server.http}/ui/#/collection?db=sheets&name=books&filter=id>0")
    with download(page, "CSV", tmp_path).open(encoding="utf-8-sig", newline="") as file:
        assert list(csv.DictReader(file)) == [
            {"id": f"'{LARGE + i}", "'=text": text, "n": str(-i), "more": f'{{"big":{LARGE}}}'}
            for i, text in enumerate([f"'{text}" for text in guarded] + plain)
        ]


def test_an_inserted_row_is_found_by_a_hybrid_search_with_its_words_marked(page, open_server, tmp_path):
    books(open_server, "passages").close()
    (file := tmp_path / "pets.csv").write_text("title,body\ncats,they sleep\ndogs,they bark\n")
    Shell(open_server)("import", file, "--collection", "passages.pets", "--text", "title", "--text", "body")
    page.goto(f"{open_server.http}/ui/#/collection?db=passages&name=pets")
    button(page, "Insert a row").click()
    passage = f"{HTML} {'and so on ' * 20}away from Cats at night"
    field(page, "title").fill("mice")
    field(page, "body").fill(passage)
    confirm(page, "Insert")
    expect(button(page, "Insert a row")).to_be_visible()
    expect(page.get_by_role("cell", name="mice")).to_be_visible()
    page.goto(f"{open_server.http}/ui/#/collection?db=passages&name=pets&tab=search")
    field(page, "Search for").fill("cats")
    button(page, "Search").click()
    expect(page.locator("mark")).to_have_text(["cats", "Cats"])
    expect(page.locator(".passage").last).to_contain_text("so on away from Cats at night")
    expect(page.locator(".passage b")).to_have_count(0)


def test_a_hit_leads_to_the_next_passage_and_the_map_is_coloured_by_document(page, open_server, tmp_path):
    books(open_server, "pets").close()
    rows = [
        ("a.md", None, 0, "cats sleep"),
        ("a.md", None, 1, "all day"),
        ("b.pdf", 7, 0, "dogs"),
        ("c.md", None, 0, ""),
    ]
    names = ("path", "page", "position", "text")
    lines = [json.dumps(dict(zip(names, row, strict=True), vector=[at, 0.5])) for at, row in enumerate(rows)]
    (file := tmp_path / "pets.jsonl").write_text("\n".join(lines))
    Shell(open_server)("import", file, "--collection", "pets.pets", "--text", "text")
    page.goto(f"{open_server.http}/ui/#/collection?db=pets&name=pets&tab=search&for=cats")
    expect(page.locator(".hits dt")).to_have_text(["path", "position"])
    button(page, "Next passage").click()
    expect(page.locator(".passage")).to_have_text(["cats sleep", "all day"])
    button(page, "Next passage").click()
    expect(page.get_by_text("The document ends here.")).to_be_visible()
    link(page, "Map").click()
    expect(field(page, "Colour by")).to_have_value("path")


def test_an_edit_changes_nothing_else(page, open_server):
    client = books(open_server, "edits")
    schema = client.create_schema(auto_id=True, enable_dynamic_field=True)
    schema.add_field("id", DataType.INT64, is_primary=True).add_field("vector", DataType.FLOAT_VECTOR, dim=2)
    schema.add_field("big", DataType.INT64).add_field("info", DataType.JSON)
    schema.add_field("list", DataType.ARRAY, element_type=DataType.INT64, max_capacity=4)
    for name in ("title", "letter", "gone", "theirs"):
        schema.add_field(name, DataType.VARCHAR, max_length=99, nullable=True)
    index = client.prepare_index_params("vector", metric_type="L2")
    client.create_collection("notes", schema=schema, index_params=index, consistency_level="Strong")
    client.alter_collection_properties("notes", {"collection.ttl.seconds": "3600"})
    client.create_partition("notes", "mine")
    row = {"vector": [0.1, 0.7], "big": LARGE, "info": {"n": LARGE, "x": 1.0, "a": "old"}, "list": [LARGE, 777]}
    row |= {"letter": "old\r\nlines", "gone": "soon", "zip": "01234", "other": [LARGE, 2.0]}
    (key,) = client.insert("notes", row, partition_name="mine")["ids"]
    before = dict(client.get("notes", key)[0])
    page.goto(f"{open_server.http}/ui/#/collection?db=edits&name=notes")
    expect(page.get_by_role("cell", name=f"[{LARGE},777]")).to_be_visible()
    button(page, f"Row {key}").click()
    button(page, "Edit").click()
    expect(page.get_by_text("Saving starts the row's time to live again.")).to_be_visible()
    theirs = {
        "dbName": "edits",
        "collectionName": "notes",
        "updateOnly": True,
        "data": [{"id": key, "theirs": "meanwhile"}],
    }
    assert (
        page.request.post(f"{open_server.uri}/v2/vectordb/entities/upsert", data=json.dumps(theirs)).json()["code"] == 0
    )
    for name, old, new in (("info", "old", "new"), ("letter", "old", "new"), ("list", "777", "8"), ("zip", "0", "9")):
        field(page, name).fill(field(page, name).input_value().replace(old, new))
    field(page, "title").fill("null")
    field(page, "big").fill(str(LARGE + 2))
    field(page, "gone is null").check()
    field(page, "New key").fill("added")
    field(page, "Its value").fill(str(-LARGE))
    confirm(page, "Save")
    expect(page.get_by_role("cell", name=str(LARGE + 2))).to_be_visible()
    wanted = before | {"info": row["info"] | {"a": "new"}, "letter": "new\r\nlines", "list": [LARGE, 8], "zip": "91234"}
    wanted |= {"title": "null", "big": LARGE + 2, "gone": None, "added": -LARGE, "theirs": "meanwhile"}
    (after,) = client.query("notes", "id > 0", partition_names=["mine"])
    assert after == wanted
    assert repr((after["info"]["x"], after["other"][1])) == "(1.0, 2.0)"

    button(page, f"Row {key}").click()
    button(page, "Edit").click()
    client.delete("notes", ids=[key])
    field(page, "title").fill("too late")
    button(page, "Save").click()
    expect(page.get_by_role("alert")).to_contain_text("can't be updated")
    client.close()


def test_indexes_partitions_and_aliases(page, open_server):
    client = books(open_server, "upkeep")
    client.create_collection("others", dimension=2)
    client.delete("books", ids=[0, 1])
    client.release_collection("books")
    page.goto(f"{open_server.http}/ui/#/collections?db=upkeep")
    expect(page.get_by_role("row", name="books").get_by_role("cell", name="48", exact=True)).to_be_visible()
    link(page, "books").click()
    link(page, "Indexes").click()
    button(page, "Drop vector").click()
    confirm(page, "Drop", "vector")
    link(page, "Rows").click()
    button(page, "Load").click()
    field(page, "Metric of vector").select_option("IP")
    confirm(page, "Index and load")
    expect(button(page, "Row 2")).to_be_visible()
    link(page, "Indexes").click()
    button(page, "Replace vector").click()
    field(page, "Type").select_option("HNSW")
    field(page, "Parameters").fill('{"M": 8}')
    confirm(page, "Replace")
    index = client.describe_index("books", "vector")
    assert (index["index_type"], index["metric_type"]) == ("HNSW", "IP")
    button(page, "New index").click()
    confirm(page, "Create")
    assert sorted(client.list_indexes("books")) == ["id", "vector"]

    for tab, kind, name in (("Partitions", "partition", "old"), ("Schema", "alias", "latest")):
        link(page, tab).click()
        button(page, f"New {kind}").click()
        field(page, "Name").fill(name)
        confirm(page, "Create")
    button(page, "Move latest").click()
    confirm(page, "Move")
    assert client.describe_alias("latest")["collection_name"] == "others"
    link(page, "Partitions").click()
    button(page, "Release old").click()
    confirm(page, "Release")
    button(page, "Drop old").click()
    confirm(page, "Drop", "old")
    assert client.list_partitions("books") == ["_default"]
    client.close()


def test_recall_is_measured_against_an_exact_search(page, open_server):
    client = books(open_server, "recall")
    schema = client.create_schema().add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=32)
    index = client.prepare_index_params("vector", index_type="HNSW", metric_type="L2", M=2, efConstruction=8)
    client.create_collection("noise", schema=schema, index_params=index)
    vectors = np.random.default_rng(0).random((5000, 32), np.float32)
    client.insert("noise", [{"id": i, "vector": vector} for i, vector in enumerate(vectors)])
    client.flush("noise")
    poor = {"params": {"ef": 11, "enable_recall_calculation": True}}
    wait_until(
        "the index serves", lambda: min(client.search("noise", vectors[:9], search_params=poor).recalls) < 1, timeout=90
    )
    client.alter_collection_properties("noise", {"search.effort": 4})
    client.close()
    page.goto(f"{open_server.http}/ui/#/collection?db=recall&name=noise&tab=recall")
    expect(page.get_by_text("Searches make 4 times the calibrated effort.")).to_be_visible()

    def measure(effort, value):
        field(page, "Effort").select_option(effort)
        overtype(page, "Value", value)
        row = page.get_by_role("row").filter(has_text=f"{effort} {value}")
        return float(row.locator("strong").inner_text().removesuffix("%"))

    assert 0 < measure("ef", "11") < 90
    assert measure("Recall target", "1") == 100


def test_the_tutorial_runs_in_the_request_editor(page, open_server):
    books(open_server, "requests", [{"id": LARGE, "vector": [0, 1], "title": HTML}]).close()
    page.goto(f"{open_server.http}/ui/#/requests?db=requests")
    steps, answer = field(page, "Tutorial").get_by_role("button"), field(page, "Answer")
    answers = ["{}", '"insertCount": 3', "Dune", "Emma", '"rows": 3', '"deleteCount": 2', "Emma", "{}"]
    expect(steps).to_have_count(len(answers))
    for step, text in zip(steps.all(), answers, strict=True):
        step.click()
        button(page, "Send").click()
        if field(page, "Route").input_value().endswith(("delete", "drop")):
            confirm(page, "Send")
        expect(answer).to_contain_text(text)
    field(page, "Route").fill("vectordb/entities/get")
    field(page, "Body").fill(f'{{"dbName": "requests", "collectionName": "books", "id": [{LARGE}]}}')
    field(page, "Body").press("Control+Enter")
    expect(answer).to_contain_text(f'"id": {LARGE},')
    expect(answer).to_contain_text(json.dumps(HTML))
    field(page, "Body").fill('{"collectionName": "none", "id": [1]}')
    button(page, "Send").click()
    expect(answer).to_contain_text("Failed: 100")


def test_backups_and_activity_from_before_the_visit_are_shown(page, closed_server, tmp_path):
    login = f"root:{PASSWORD}"
    books(closed_server, "earlier", token=login).close()
    AdminApi(closed_server, login)("backups/create", {"backup": {"name": "first", "location": str(tmp_path / "kept")}})
    page.goto(f"{closed_server.http}/ui/#/backups")
    log_in(page, "root", PASSWORD)
    expect(button(field(page, str(tmp_path / "kept")), "Verify first")).to_be_visible()
    link(page, "Activity").click()
    expect(field(page, "Latency of writes").locator("path.series-0")).to_have_attribute("d", re.compile(r"^M"))


def test_a_wrong_delete_is_undone_on_the_timeline(page, open_server):
    client = books(open_server, "mistakes")
    page.goto(f"{open_server.http}/ui/#/collection?db=mistakes&name=books")
    enter(page, "Filter", "id >= 10")
    button(page, "Delete rows").click()
    confirm(page, "Delete", "books")
    assert count(client) == 10
    client.insert("books", [{"id": 100, "vector": [0, 0]}])

    link(page.get_by_role("main"), "Timeline").click()
    button(page, "Just before: 40 keys deleted").click()
    expect(page.get_by_text("50 rows then, 11 rows now")).to_be_visible()
    expect(page.get_by_role("cell", name="book 19")).to_be_visible()
    button(page, "Restore rows").click()
    expect(page.get_by_role("dialog", name="Restore 40 rows")).to_be_visible()
    confirm(page, "Restore")
    assert count(client) == 51
    client.close()


def test_rows_are_updated_by_a_filter_and_that_is_undone(page, open_server):
    client = books(open_server, "updates", [{"id": i, "vector": [i, 0], "stock": 1} for i in range(150)])
    page.goto(f"{open_server.http}/ui/#/collection?db=updates&name=books")
    enter(page, "Filter", "id >= 30")
    button(page, "Update rows").click()
    dialog = page.get_by_role("dialog", name="Update 120 rows")
    field(dialog, "Field").fill("stock")
    field(dialog, "Change").select_option("Add the number")
    field(dialog, "Value").fill("4")
    confirm(page, "Update")
    assert [row["stock"] for row in client.get("books", [29, 30])] == [1, 5]

    link(page.get_by_role("main"), "Timeline").click()
    button(page, "Undo this update: 120 rows updated").click()
    confirm(page, "Bring back")
    assert [row["stock"] for row in client.get("books", [29, 30])] == [1, 1]
    client.close()


def test_nothing_that_creates_takes_the_name_of_a_collection(page, open_server, tmp_path):
    client = books(open_server, "taken")
    client.create_collection("salaries", dimension=2)
    client.create_alias("books", "shelf")
    backup = {"name": "taken", "location": str(tmp_path / "kept")}
    AdminApi(open_server)(
        "backups/create", {"backup": backup, "scopes": [{"database": "taken", "collection": "salaries"}]}
    )
    before = client.describe_collection("books")["collection_id"], client.get("books", [1], ["title"])
    dialog = page.get_by_role("dialog")

    def check_refused(label, action, names, why):
        for name in names:
            field(dialog, label).fill(name)
            button(dialog, action).click()
            expect(dialog.get_by_role("alert")).to_contain_text(f"{name} {why}")
        page.keyboard.press("Escape")

    then = round(datetime.fromisoformat(moment()).timestamp() * 1000)
    page.goto(f"{open_server.http}/ui/#/timeline?db=taken&name=salaries&at={then}")
    button(page, "Restore as a copy").click()
    check_refused("Name of the copy", "Restore", ["books", "shelf", "salaries"], "is taken")

    link(field(page, "Pages"), "Backups").click()
    button(page, "Restore taken").click()
    check_refused("Name of the copy", "Restore", ["books", "shelf"], "is taken")

    page.goto(f"{open_server.http}/ui/#/collections?db=taken")
    button(page, "New collection").click()
    field(dialog, "Name").fill("twice")
    confirm(page, "Create")
    page.goto(f"{open_server.http}/ui/#/collections?db=taken")
    button(page, "New collection").click()
    check_refused("Name", "Create", ["twice", "shelf"], "already exists")

    file = tmp_path / "more.jsonl"
    file.write_text(json.dumps({"id": 1, "vector": [1, 0], "title": "imported"}) + "\n")
    page.goto(f"{open_server.http}/ui/#/import?db=taken")
    field(page, "Files").set_input_files(file)
    expect(page.get_by_text("1 row for the new collection more")).to_be_visible()
    field(page, "Collection").fill("books")
    # Unlike a click, this leaves the focus in the field, so no preview can come first.
    button(page, "Import").dispatch_event("click")
    expect(page.get_by_role("alert")).to_contain_text("books already exists")
    assert (client.describe_collection("books")["collection_id"], client.get("books", [1], ["title"])) == before
    assert sorted(client.list_collections()) == ["books", "salaries", "twice"]

    button(page, "Preview").click()
    button(page, "Import into the existing collection").click()
    expect(rows_shown(page)).to_have_text("50")
    assert client.get("books", [1], ["title"])[0]["title"] == "imported"
    client.close()


def test_the_administrator_of_a_database_undoes_a_delete_and_a_drop(page, closed_server):
    root = books(closed_server, "shop", token=f"root:{PASSWORD}")
    root.create_user("owner", PASSWORD)
    root.create_role("owners")
    root.grant_role("owner", "owners")
    for group in ("DatabaseAdmin", "CollectionAdmin"):
        root.grant_privilege_v2("owners", group, "*", db_name="shop")
    root.delete("books", filter="id >= 10")
    root.upsert("books", {"id": 1, "vector": [1, 0], "title": "corrected"})
    page.goto(f"{closed_server.http}/ui/")
    log_in(page, "owner", PASSWORD)
    link(page, "books").click()
    link(page.get_by_role("main"), "Timeline").click()
    button(page, "Undo this delete: 40 keys deleted").click()
    confirm(page, "Bring back")
    expect(page.get_by_role("cell", name="corrected")).to_be_visible()
    assert count(root) == 50

    root.drop_collection("books")
    link(page.get_by_role("navigation", name="Pages"), "Timeline").click()
    button(page, "Bring it back: books").click()
    confirm(page, "Restore")
    assert count(root) == 50
    root.close()


def test_html_in_names_and_rows_stays_text(page, open_server, provoked):
    books(open_server, "markup", [{"id": 1, "vector": [0, 1], HTML: HTML}]).close()
    page.goto(f"{open_server.http}/ui/#/collection?db=markup&name=books")
    # The description, the name of a column, and a value.
    expect(page.get_by_text(HTML, exact=True)).to_have_count(3)
    button(page, "Row 1").click()
    expect(page.get_by_role("dialog").get_by_text(HTML, exact=True)).to_have_count(2)
    expect(page.locator("main img, main b, dialog img, dialog b")).to_have_count(0)
    # The policy would stop a mistake, too.
    provoked.append("require-trusted-types-for")
    mistake = "html => { try { document.body.innerHTML = html } catch (error) { return error.name } }"
    assert page.evaluate(mistake, HTML) == "TypeError"


def post(server, path: str, headers: dict[str, str]) -> int:
    body = json.dumps({"dbName": "guarded", "collectionName": "books"}).encode()
    request = urllib.request.Request(server.http + path, body, {"Content-Type": "application/json", **headers})
    try:
        with urllib.request.urlopen(request, timeout=90) as answer:
            return answer.status
    except urllib.error.HTTPError as refusal:
        return refusal.code


def test_a_page_of_another_origin_cannot_act(page, open_server, provoked):
    provoked.append("Same Origin Policy")
    client = books(open_server, "guarded")
    drop = "/ui/api/v2/vectordb/collections/drop"
    # The public port of the same server is another origin.
    page.goto(f"{open_server.uri}/v2/vectordb/openapi.json")
    attempts = """async url => {
        const request = {method: "POST", body: '{"dbName": "guarded", "collectionName": "books"}'};
        const ways = [{mode: "no-cors"}, {headers: {"X-Holdfast-Console": "1"}}];
        const results = await Promise.allSettled(ways.map(way => fetch(url, {...request, ...way})));
        return results.map(result => result.status);
    }"""
    assert page.evaluate(attempts, open_server.http + drop) == ["fulfilled", "rejected"]

    # What a page sends whose own name was pointed at this machine.
    console = {"X-Holdfast-Console": "1"}
    renamed = {**console, "Host": "pages.invalid", "Origin": "http://pages.invalid"}
    assert post(open_server, "/ui/api/v2/vectordb/collections/has", console) == 200
    assert post(open_server, drop, renamed) == 403
    assert post(open_server, "/region/failover", renamed) == 403
    # What a page sends if a proxy in front of the server allows CORS.
    allowed = {**console, "Origin": open_server.uri, "Sec-Fetch-Site": "same-site"}
    assert post(open_server, drop, allowed) == 403
    assert count(client) == 50
    client.close()


def test_the_console_is_no_way_around_a_socket(start_server, tmp_path_factory):
    socket = tmp_path_factory.mktemp("s") / "s"
    server = start_server(env={"HOLDFAST_GRPC_SOCKET": str(socket)}, ready=False).start(120)
    assert post(server, "/ui/api/v2/vectordb/databases/list", {"X-Holdfast-Console": "1"}) == 403


def test_a_reader_who_may_not(page, closed_server):
    root = books(closed_server, "library", token=f"root:{PASSWORD}")
    root.create_user("reader", PASSWORD)
    root.create_role("readers")
    root.grant_role("reader", "readers")
    root.grant_privilege_v2("readers", "CollectionReadOnly", "books", db_name="library")
    page.goto(f"{closed_server.http}/ui/#/collection?db=library&name=books")
    log_in(page, "reader", "not-the-password")
    expect(page.get_by_role("alert")).to_be_visible()
    log_in(page, "reader", PASSWORD)
    expect(page.get_by_role("cell", name="book 7")).to_be_visible()

    button(page, "Drop").click()
    enter(page, "Type books to confirm", "books")
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("DropCollection")
    page.keyboard.press("Escape")
    link(page, "Nodes").click()
    expect(page.get_by_text("You may not see this")).to_be_visible()
    assert count(root) == 50

    def is_audited():
        lines = (closed_server.log.parent / "audit").read_text().splitlines()
        return any(all(word in line for word in ("DropCollection", "reader", "permission_denied")) for line in lines)

    wait_until("the refusal is in the audit log", is_audited, timeout=90)
    root.drop_user("reader")
    page.goto(f"{closed_server.http}/ui/#/collections")
    expect(button(page, "Log in")).to_be_visible()
    root.close()


def test_every_kind_of_grant_is_revoked(page, closed_server):
    root = books(closed_server, "revoking", token=f"root:{PASSWORD}")
    root.create_role("keepers")
    root.create_privilege_group("keeping")
    root.add_privileges_to_group("keeping", ["Query"])
    granted = ["DropCollection", "DescribeCollection", "CreateAlias", "*", "keeping", "CollectionReadOnly"]
    for privilege in granted:
        root.grant_privilege_v2("keepers", privilege, "books", db_name="revoking")
    root.grant_privilege("keepers", "User", "UpdateUser", "somebody")
    page.goto(f"{closed_server.http}/ui/#/roles")
    log_in(page, "root", PASSWORD)
    for privilege in [*granted, "UpdateUser"]:
        revoke = button(page, f"Revoke {privilege} from keepers")
        revoke.click()
        confirm(page, "Revoke")
        expect(revoke).to_have_count(0)
    assert root.describe_role("keepers", db_name="*")["privileges"] == []
    root.close()


def test_a_server_that_goes_away(page, open_server):
    books(open_server, "outage").close()
    page.set_viewport_size({"width": 390, "height": 800})
    page.goto(f"{open_server.http}/ui/#/collection?db=outage&name=books")
    expect(button(page, "Row 0")).to_be_visible()
    assert page.evaluate("document.documentElement.scrollWidth") <= 390
    open_server.kill9()
    button(page, "Next").click()
    expect(page.get_by_text("The server does not answer. Trying again")).to_be_visible()
    open_server.start(120)
    expect(button(page, "Row 20")).to_be_visible()
    expect(page.get_by_text("The server does not answer")).to_be_hidden()
    button(page, "Menu").click()
    link(page, "Jobs").click()
    expect(page.get_by_role("heading", name="Jobs", exact=True)).to_be_visible()


def test_a_failing_store_is_named_with_its_cause(page, start_server, tmp_path, request):
    s3 = S3(tmp_path).start()
    request.addfinalizer(s3.stop)
    server = start_server(env=s3.env(retries_max="0"))
    s3.stop()
    page.goto(f"{server.http}/ui/#/nodes")
    problem = f"at {s3.endpoint} fails for standalone: {s3.endpoint} cannot be reached"
    expect(page.get_by_text(problem)).to_be_visible()
