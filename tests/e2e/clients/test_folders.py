"""What a collection remembers about its folders, which of their files are read, and how documents are uploaded."""

import json
import shutil
import urllib.error
import urllib.request

import pytest
from embedding_server import models as models
from pdf_files import pdf, printed
from shell import shell as shell
from syncing import save
from syncing import syncer as syncer

pytestmark = pytest.mark.process


def stored(shell, name: str, *flags: str) -> list[tuple[str, str]]:
    return sorted((row["path"], row["text"]) for row in shell("query", name, "--limit", 999, *flags))


def paths(shell, name: str) -> list[str]:
    """The paths within the folder that is named like the collection."""
    return [path.removeprefix(f"{name}/") for path, _ in stored(shell, name)]


def upload(server, files: dict[str, bytes], **options) -> dict:
    """The last line of the answer, or the refusal."""
    head = {"files": [{"name": name, "bytes": len(data)} for name, data in files.items()], **options}
    body = json.dumps(head).encode() + b"\n" + b"".join(files.values())
    try:
        with urllib.request.urlopen(f"{server.uri}/v2/admin/import", body, timeout=60) as answer:
            return json.loads(answer.readlines()[-1])
    except urllib.error.HTTPError as refusal:
        with refusal:
            return {"failed": json.load(refusal)}


def test_keywords_phrases_and_the_model_see_titles_and_headings(syncer, tmp_path):
    files = {"a.md": "---\ntitle: Refunds\n---\n## Limits\n### Time\nDogs bark.", "b.md": "The bark hides dogs."}
    syncer.sync(save(tmp_path / "docs", files), "--text", "text", "--embed", "text")
    assert sorted(syncer.embedded()) == ["Refunds > Limits > Time\nDogs bark.", "The bark hides dogs."]
    (hits,) = syncer.client.search(
        "docs", ["refunds"], anns_field="text_bm25", output_fields=["path"], consistency_level="Strong"
    )
    assert [hit["path"] for hit in hits] == ["docs/a.md"]
    for match in ('phrase_match(text, "dogs bark")', 'text_match(text, "limits")'):
        assert syncer.rows("docs", "path", filter=match) == [("docs/a.md",)]


def test_a_document_is_the_same_however_its_path_is_typed(shell, tmp_path, name):
    docs = save(tmp_path / "site/docs", {"sub/a.md": "0", "b.md": "stays"})
    (tmp_path / "link").symlink_to(docs)
    shell("import", docs, "--collection", name)
    spellings = ["site/docs/sub/a.md", "site/docs/sub", "site/docs/sub/..", "link", "link/sub/a.md", "site"]
    for version, spelling in enumerate(spellings, 1):
        save(docs, {"sub/a.md": str(version)})
        shell("import", tmp_path / spelling, "--collection", name, "--sync")
        assert stored(shell, name) == [("docs/b.md", "stays"), ("docs/sub/a.md", str(version))], spelling


def test_a_single_file_keeps_its_path_when_its_folder_follows(shell, tmp_path, name):
    docs = save(tmp_path / name, {"a.md": "one", "b.md": "two", "c.md": "three"})
    shell("import", docs / "a.md", "--collection", name)
    shell("import", docs, "--sync")
    assert [path for path, _ in stored(shell, name)] == sorted(["a.md", f"{name}/b.md", f"{name}/c.md"])
    (docs / "a.md").unlink()
    shell("import", docs, "--sync")
    assert paths(shell, name) == ["b.md", "c.md"]


def test_one_folder_never_deletes_the_files_of_another(shell, tmp_path, name):
    save(tmp_path, {"shop/docs/index.md": "bicycles", "billing/docs/index.md": "invoices", "blog/news.md": "news"})
    into = ("--collection", name, "--sync")
    shell("import", tmp_path / "shop/docs", *into)
    assert "--as NAME" in shell.refused("import", tmp_path / "billing/docs", *into, "--yes")
    shell("import", tmp_path / "billing/docs", *into, "--as", "billing")
    assert "other folders stay: 2" in shell.text("import", tmp_path / "blog", *into, "--yes")
    assert shell("import", tmp_path / "billing/docs", *into)["changes"]["unchanged"] == 1
    assert [path for path, _ in stored(shell, name)] == ["billing/index.md", "blog/news.md", "docs/index.md"]
    # The other folders don't hide that one has lost all its files.
    (tmp_path / "blog/news.md").unlink()
    assert "deletes 1 of 1 row" in shell.refused("import", tmp_path / "blog", *into)


def test_a_folder_in_a_new_place_is_recognized_by_its_texts(syncer, tmp_path):
    first = save(tmp_path / "1/docs", {"a.md": "one", "b.md": "two", "c.md": "three", "draft.md": "no"})
    syncer.sync(first, "--embed", "text", "--exclude-path", "draft.md")
    second = save(shutil.move(tmp_path / "1", tmp_path / "2") / "docs", {"c.md": "edited"})
    assert syncer.sync(second) == {"added": 1, "deleted": 1, "unchanged": 2, "embedded": 1}
    (second / "draft.md").unlink()
    renamed = second.rename(tmp_path / "manual")
    assert syncer.sync(renamed, "--collection", "docs") == {"changed": 3}
    # As on another machine, where the remembered folder can't be seen.
    shutil.rmtree(renamed)
    other = save(tmp_path / "other/manual", {"a.md": "something else"})
    assert "only 0 of its 3 passages" in syncer.refused("import", other, "--collection", "docs")
    syncer.sync(save(tmp_path / "blog", {"a.md": "one"}), "--collection", "docs")
    assert [text for _, text in stored(syncer, "docs")] == ["one", "one", "two", "edited"]


def test_each_namespace_has_its_own_folders(shell, tmp_path, name):
    for tenant in ("acme", "zeta", "acme"):
        docs = save(tmp_path / tenant / "docs", {"a.md": tenant})
        shell("import", docs, "--collection", name, "--namespace", tenant, "--sync")
    assert stored(shell, name, "--namespace", "zeta") == [("docs/a.md", "zeta")]


def test_gitignore_is_honoured_from_the_top_of_the_repository(shell, tmp_path, name):
    save(tmp_path, {".git/HEAD": "", ".gitignore": "node_modules/\n*.draft.md\n/out\n*.html\n"})
    files = dict.fromkeys(["a.md", "b.draft.md", "node_modules/c.md", "sub/d.draft.md", "sub/e.md", "e.md"], "text")
    docs = save(tmp_path / name, files | {"sub/.gitignore": "!d.draft.md\n/e.md\n[\n"})
    assert ".gitignore names are left out: 3" in shell.text("import", docs, "--sync")
    assert paths(shell, name) == ["a.md", "e.md", "sub/d.draft.md"]
    assert shell("import", docs, "--sync", "--no-gitignore")["rows"] == shell("import", docs, "--sync")["rows"] == 6
    assert shell("import", docs, "--sync", "--gitignore")["rows"] == 3
    assert shell("import", save(tmp_path / "out", {"built.html": "text"}), "--dry-run")["rows"] == 1
    save(docs, {"sub/.gitignore": "x\n" * 200_000})
    assert "more than 256 KiB" in shell.refused("import", docs, "--sync")
    assert "sub/d.draft.md" in paths(shell, name)


def test_patterns_are_remembered_until_others_are_given(shell, tmp_path, name):
    docs = save(tmp_path / name, dict.fromkeys(["a.md", "b.txt", "api/c.txt", "api/old/d.md", "e.md"], "text"))
    shell("import", docs, "--include-path", "*.md", "--include-path", "./api", "--exclude-path", "old/")
    for again in ([docs, "--sync"], [docs / "api", "--sync"], [docs, "--replace"], [docs, "--sync"]):
        shell("import", *again, "--collection", name)
        assert paths(shell, name) == ["a.md", "api/c.txt", "e.md"]
    shell("import", docs, "--sync", "--include-path", "")
    assert paths(shell, name) == ["a.md", "api/c.txt", "b.txt", "e.md"]
    assert "give --exclude-path" in shell.refused("import", docs, "--exclude", "old")
    assert "--exclude-path: error parsing glob" in shell.refused("import", docs, "--exclude-path", "[a")
    assert "is a part of" in shell.refused("import", docs / "api", "--collection", name, "--exclude-path", "x")


@pytest.mark.parametrize(
    ("documents", "table", "flags", "are_passages"),
    [
        (["a.md", "b.md", "c.md"], "title", [], True),
        (["a.md"], "title", ["--text", "text"], True),
        (["a.md"], "text", ["--text", "text"], False),
        (["a.md", "b.md", "c.md"], "title", ["--text", "title"], False),
        (["README.md", "LICENSE.txt", "CHANGELOG.md"], "title", [], False),
    ],
)
def test_a_stray_table_does_not_hide_the_documents(shell, tmp_path, name, documents, table, flags, are_passages):
    folder = save(tmp_path / name, dict.fromkeys(documents, "text") | {"meta.json": json.dumps({table: "Some words"})})
    assert shell("import", folder, "--dry-run", *flags).get("passages", False) == are_passages


def test_a_collection_of_the_first_reading_keeps_it_until_the_user_chooses(syncer, tmp_path):
    files = {"a.md": "# Leave\n## Holidays\nMany", "b.txt": "Plain", "c.mdx": "New", "out/d.md": "Built"}
    docs = save(tmp_path / "docs", files | {".gitignore": "out"})
    assert syncer.sync(docs, "--embed", "text", "--reading", 1)["added"] == 3
    # Release 0.6.0 has stored neither.
    syncer.client.drop_collection_properties("docs", ["import.reading", "import.folders"])
    other = save(tmp_path / "other/docs", {"a.md": "Another"})
    assert "only 0 of its 3 passages" in syncer.refused("import", other)
    for part in ("a.md", "out"):
        assert f"adds {part} beside docs/{part}" in syncer.refused("import", docs / part, "--collection", "docs")
    syncer.embedded()
    assert "would embed about 3 passages again" in syncer.text("import", docs, "--sync")
    offer = syncer.text("import", docs, "--sync", "--dry-run")
    assert "would add 2 passages, change 0, delete 2 and embed 2" in offer and not syncer.embedded()
    assert syncer.sync(docs, "--reading", 2, "--yes") == {"added": 2, "deleted": 2, "unchanged": 1, "embedded": 2}
    assert syncer.sync(docs) == {"unchanged": 3}


def test_embed_names_the_command_that_adds_a_model(syncer, tmp_path):
    syncer.sync(docs := save(tmp_path / "docs", {"a.md": "text"}))
    command = syncer.refused("import", docs, "--embed", "text", "--model", "m").split("`")[1].split()
    syncer.text(*command[1:])
    assert syncer.sync(docs, "--embed", "text") == {"unchanged": 1}


def test_uploaded_documents_replace_their_own_passages(shell, server, tmp_path, name):
    shell("import", save(tmp_path / "docs", {"a.md": "folder"}), "--collection", name)
    assert upload(server, {"a.md": b"# Title\nold", "b.txt": b"two"}, collection=name)["done"]["written"] == 2
    failed = upload(server, {"b.txt": b"\0", "a.md": b"# Title\nnew", "c.pdf": b"no"}, collection=name)["failed"]
    assert "b.txt: it is binary" in failed["message"] and "c.pdf: it does not begin" in failed["message"]
    assert "done" in upload(server, {"c.txt": b"three"}, collection=name, documents=True)
    expected = [("a.md", "Title\nnew"), ("b.txt", "two"), ("c.txt", "three"), ("docs/a.md", "folder")]
    assert stored(shell, name) == expected
    files = {"d.pdf": pdf(printed("Printed")), "e.md": b"# " + b"long " * 1_000_000}
    assert "e.md: it has more than 4 MiB" in upload(server, files, collection=name)["failed"]["message"]
    assert ("d.pdf", "Printed") in stored(shell, name)
    assert "b.csv is no document" in upload(server, {"a.md": b"a", "b.csv": b"a\n1"})["failed"]["message"]
