"""`holdfast import --sync` writes what differs. clients/test_sync.py and test_documents.py have the rare cases."""

import pytest
from embedding_server import models as models
from embedding_server import vector
from shell import shell as shell
from shell import write as write
from syncing import save
from syncing import syncer as syncer

pytestmark = pytest.mark.process


def test_a_table_is_embedded_only_where_its_texts_have_changed(syncer, write, name):
    file = write("id,text,year\n1,harbour,2001\n2,orchard,2002\n3,wolves,2003\n4,meadow,2004\n")
    assert syncer.sync(file, "--embed", "text") == {"added": 4, "embedded": 4}
    syncer.embedded()

    write("id,text,year\n1,harbour,2001\n2,orchard,1999\n3,foxes,2003\n5,,2005\n6,lake,2006\n")
    counts = {"added": 2, "changed": 2, "deleted": 1, "unchanged": 1, "embedded": 2}
    assert syncer.sync(file, "--dry-run") == counts
    shown = syncer.text("import", file, "--sync", "--embed", "text")
    assert "2 added, 2 changed, 1 deleted, 1 unchanged; 2 embedded" in shown and "get no vector" in shown
    assert sorted(syncer.embedded()) == ["foxes", "lake"]
    assert syncer.rows(name, "id", "year", "text_embedding") == [
        (1, 2001, vector("harbour")),
        (2, 1999, vector("orchard")),
        (3, 2003, vector("foxes")),
        (5, 2005, None),
        (6, 2006, vector("lake")),
    ]

    write("id,text,year\n1,harbour,2001\n")
    assert "deletes 4 of 5 rows" in (refusal := syncer.refused("import", file, "--sync")) and "--yes" in refusal
    assert syncer.sync(file, "--yes") == {"deleted": 4, "unchanged": 1}


def test_a_folder_of_documents_is_followed(syncer, tmp_path):
    manual = "# Manual\n\n## Setup\n\nPlug it **in**.\n\n## Care\n\nDust it.\n"
    docs = save(tmp_path / "docs", {"manual.md": manual, "notes.txt": "A note.", "old/a.html": "<h1>Old</h1>Kept"})
    assert syncer.sync(docs, "--embed", "text") == {"added": 4, "embedded": 4}
    syncer.embedded()

    save(docs, {"manual.md": manual.replace("Dust", "Wash"), "notes.txt": b"\xff\x00"})
    (docs / "old").rename(docs / "new")
    assert "docs/notes.txt: it is binary" in syncer.refused("import", docs, "--sync")
    assert syncer.embedded() == ["Manual > Care\nWash it."]
    assert syncer.rows("docs", "path", "position", "heading", "text") == [
        ("docs/manual.md", 0, "Manual > Setup", "Manual > Setup\nPlug it in."),
        ("docs/manual.md", 1, "Manual > Care", "Manual > Care\nWash it."),
        ("docs/new/a.html", 0, "Old", "Old\nKept"),
        ("docs/notes.txt", 0, "", "A note."),
    ]


def test_a_replacement_takes_the_aliases(shell, client, write, name):
    shell("import", write("id,text\n1,old text\n"))
    client.create_alias(name, alias := f"{name}_live")
    try:
        shell("import", write("id,text\n1,new text\n"), "--collection", alias, "--replace")
        assert [shell("query", it)[0]["text"] for it in (name, alias)] == ["new text"] * 2
    finally:
        client.drop_alias(alias)
