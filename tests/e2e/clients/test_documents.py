"""How `holdfast import` reads documents, cuts them into passages, and refuses those that it can't read."""

import os
import random

import pytest
from embedding_server import models as models
from pdf_files import pdf, printed
from server import run_holdfast
from shell import shell as shell
from syncing import save
from syncing import syncer as syncer

pytestmark = pytest.mark.process

MARKDOWN = """---
draft: true
---
Before any heading.

Title
=====

## Lists and *more* {#anchor}

- one [link](https://example.com)
- two

| a | b |
|---|---|
| 1 | 2 |

```sh
# no heading
```

<details><summary>Folded</summary>Inside &amp; out</details>
"""
HTML = """<!doctype html><meta charset="windows-1252"><title>Café</title><style>p { color: red }</style>
<nav><nav>Menu</nav>Still the menu</nav><script>if (a < b) { write("<h1>No</h1>") }</script>
<p>One
   paragraph<br>in two&nbsp;lines<h2>Prices</h2><svg/><table><tr><td>Tea<td>2</table><pre>  as
  it is</pre>"""


def prose(sentences: int) -> list[str]:
    chance = random.Random(1)
    words = ["ship", "comes", "home", "late", "with", "grain", "from", "north", "ports", "again"]
    return [" ".join(chance.choices(words, k=chance.randint(6, 20))) + "." for _ in range(sentences)]


def passages(shell, name: str, *fields: str) -> list[tuple]:
    rows = sorted(shell("query", name, "--limit", 9999), key=lambda row: (row["path"], row["position"]))
    return [tuple(row[field] for field in fields) for row in rows]


def test_the_first_reading_gives_the_text_and_the_headings_of_each_format(shell, tmp_path, name):
    files = {"a.md": MARKDOWN.replace("\n", "\r\n"), "b.HTML": HTML.encode("cp1252"), "empty.txt": " \n"}
    files |= {"c.pdf": pdf(printed("First page"), b"", printed("Third page")), "d.txt": "Grüße".encode("utf-16")}
    files |= {"e.txt": "Grüße".encode("latin1"), ".hidden/f.md": "Hidden", "logo.png": b"\x89PNG"}
    notes = shell("import", save(tmp_path / name, files), "--encoding", "latin1", "--reading", 1)["notes"]
    assert all(any(file in note for note in notes) for file in ("empty.txt", "logo.png"))
    lists = "Lists and more\n\none link\ntwo\n\na | b\n1 | 2\n\n# no heading\n\nFolded\nInside & out"
    assert passages(shell, name, "heading", "page", "text") == [
        ("", None, "Before any heading."),
        ("Title > Lists and more", None, lists),
        ("Café", None, "Café\n\nOne paragraph\nin two lines"),
        ("Café > Prices", None, "Prices\n\nTea | 2\n\n  as\n  it is"),
        ("", 1, "First page"),
        ("", 3, "Third page"),
        ("", None, "Grüße"),
        ("", None, "Grüße"),
    ]
    assert shell("search", name, "Third")[0]["entity"]["path"] == f"{name}/c.pdf"


def test_the_title_of_a_page_is_no_passage_of_its_own(shell, tmp_path, name):
    files = {"a.html": "<title>Mower</title><h1>Blades</h1>Sharp", "b.html": "<title>Hose</title><h1>Hose</h1>Long"}
    shell("import", save(tmp_path / name, files), "--reading", 1)
    assert passages(shell, name, "heading", "text") == [("Mower > Blades", "Blades\n\nSharp"), ("Hose", "Hose\n\nLong")]


@pytest.mark.parametrize("kind", ["sentences", "no spaces", "chinese", "gaps"])
def test_passages_fit_and_lose_nothing(shell, tmp_path, name, kind):
    texts = {"sentences": " ".join(prose(300)), "no spaces": "x" * 20_000, "chinese": "狼的冬天很长。" * 500}
    text = (texts | {"gaps": ("word" + " " * 100_000) * 5})[kind]
    shell("import", save(tmp_path / name, {"long.txt": text}), "--passage-tokens", 64)
    cut = [passage for (passage,) in passages(shell, name, "text")]
    assert "".join("".join(cut).split()) == "".join(text.split())
    assert max(map(len, cut)) <= 64 * (1 if kind == "chinese" else 6)
    if kind in ("sentences", "chinese"):
        assert all(passage.endswith((".", "。")) for passage in cut)


def test_an_edit_of_a_long_text_embeds_only_its_surroundings(syncer, tmp_path):
    sentences = prose(2_000)
    docs = save(tmp_path / "docs", {"long.txt": " ".join(sentences)})
    assert syncer.sync(docs, "--embed", "text", "--passage-tokens", 128)["added"] > 200
    for place in (3, 500, 1_500):
        sentences.insert(place, "A new sentence moves all that follows by several words.")
        syncer.embedded()
        changes = syncer.sync(save(docs, {"long.txt": " ".join(sentences)}))
        assert len(syncer.embedded()) == changes["embedded"] <= 8


def test_a_second_sync_of_ten_thousand_passages_calls_no_model_and_writes_nothing(syncer, tmp_path):
    def chapter(number):
        return "".join(f"# Part {part}\n\nThe text {number} {part}.\n\n" for part in range(100))

    docs = save(tmp_path / "docs", {f"{number}.md": chapter(number) for number in range(100)})
    assert syncer.sync(docs, "--embed", "text") == {"added": 10_000, "embedded": 10_000}
    assert len(syncer.embedded()) == 10_000
    syncer.client.flush("docs")

    def calls():
        lines = syncer.server.get("/metrics")[1].splitlines()
        counts = [line for line in lines if line.startswith("holdfast_proxy_requests_total")]
        reads = ("Get", "Has", "Describe", "Query")
        return sorted(line for line in counts if not any(f'rpc="{verb}' in line for verb in reads))

    before = calls()
    assert any("Insert" in line for line in before)
    assert syncer.sync(docs, "--embed", "text") == {"unchanged": 10_000}
    assert (syncer.models.seen, calls()) == ([], before)


def test_without_sync_a_document_replaces_only_its_own_passages(shell, tmp_path, name):
    first = save(tmp_path / "first", {"a.md": "# One\nold\n# Two\nsame", "b.md": "stays"})
    shell("import", first, "--collection", name)
    (first / "b.md").unlink()
    shell("import", save(first, {"a.md": "# Two\nsame"}), "--collection", name)
    shell("import", save(tmp_path / "second", {"a.md": "other"}), tmp_path / "first/a.md", "--collection", name)
    paths = ["first/a.md", "first/b.md", "second/a.md"]
    assert passages(shell, name, "path") == [(path,) for path in paths]
    both = (first / "a.md", tmp_path / "second/a.md")
    assert "both get the path a.md" in shell.refused("import", *both, "--collection", f"{name}_new")


def test_the_passages_of_an_edited_document_keep_the_fields_that_users_gave_them(shell, tmp_path, name):
    folder = save(tmp_path / "notes", {"open.md": "# One\nfor all", "secret.md": "# One\nplans\n# Two\nsums"})
    sync = ("import", folder, "--collection", name, "--sync", "--yes")
    shell(*sync, "--set", 'readers=["all"]')
    shell("update", name, "--filter", "path == 'notes/secret.md'", "--set", 'readers=["board"]')
    save(folder, {"secret.md": "# Zero\nnew\n# One\nother plans\n# Two\nsums"})
    shell(*sync)
    assert passages(shell, name, "path", "readers") == [
        ("notes/open.md", ["all"]),
        *[("notes/secret.md", ["board"])] * 3,
    ]
    shell(*sync, "--set", 'readers=["staff"]')
    assert passages(shell, name, "readers") == [(["staff"],)] * 4


def test_tables_come_first_unless_the_collection_has_passages(shell, tmp_path, name):
    folder = save(tmp_path / name, {"a.md": "one", "b.md": "two", "table.csv": "id,text\n1,a row\n"})
    assert "--documents imports" in shell.text("import", folder, "--dry-run")
    assert "--key is for tables" in shell.refused("import", folder, "--documents", "--key", "path")
    assert shell("import", folder, "--documents")["rows"] == 2
    assert shell("import", folder, "--sync")["changes"]["unchanged"] == 2
    shell("export", name, "--to", save(tmp_path / "export", {".keep": ""}) / "rows.parquet")
    assert shell("import", tmp_path / "export", "--collection", name, "--sync")["changes"]["unchanged"] == 2
    for file in folder.iterdir():
        file.unlink()
    assert "deletes 2 of 2 rows" in shell.refused("import", folder, "--sync")
    assert shell("import", folder, "--sync", "--yes")["changes"]["deleted"] == 2


def test_folders_of_tables_may_have_the_same_name(shell, tmp_path, name):
    save(tmp_path, {"a/rows/1.csv": "id,text\n1,one\n", "b/rows/2.csv": "id,text\n2,two\n"})
    assert shell("import", tmp_path / "a/rows", tmp_path / "b/rows", "--collection", name)["rows"] == 2


def test_unreadable_files_are_named_and_keep_their_passages(shell, tmp_path, name):
    reasons = {
        "huge.txt": "it has more than 16 MiB",
        "huge.md": "it has more than 4 MiB",
        "huge.pdf": "it has more than 128 MiB",
        "sections.md": "it has more than 50000 passages",
        "binary.html": "it is binary",
        "other.pdf": "it does not begin like a PDF file",
        "cut.pdf": "pdftotext can't read it",
        "pipe.txt": "it is not a regular file",
        "dangling.md": "No such file",
    }
    good = {file: pdf(printed("Good")) if file.endswith(".pdf") else "Good" for file in reasons}
    shell("import", folder := save(tmp_path / name, good))
    for file in ("huge.txt", "huge.md", "huge.pdf"):
        os.truncate(folder / file, 1 << 40)
    bad = {"sections.md": "# a\n" * 60_000, "binary.html": b"<p>\0", "other.pdf": "<html>", "new.txt": "New"}
    save(folder, bad | {"cut.pdf": good["cut.pdf"][:60]})
    for file in ("pipe.txt", "dangling.md"):
        (folder / file).unlink()
    os.mkfifo(folder / "pipe.txt")
    (folder / "dangling.md").symlink_to("nowhere")

    assert "nothing was replaced" in shell.refused("import", folder, "--replace")
    refusal = shell.refused("import", folder, "--sync")
    for file, reason in reasons.items():
        assert f"{name}/{file}: {reason}" in refusal
    assert sorted(passages(shell, name, "text")) == [("Good",)] * len(reasons) + [("New",)]


def test_deep_nesting_is_read_and_links_stay_in_the_folder(shell, tmp_path, name):
    save(tmp_path, {"private.txt": "private"})
    folder = save(tmp_path / name, {"a.html": "<div>" * 100_000 + "deep", "b.md": ">" * 100_000 + " deep"})
    for link, target in {"out.txt": "../private.txt", "loop": ".", "same.md": "b.md"}.items():
        (folder / link).symlink_to(target)
    assert "out of the folder, are left out: 2" in shell.text("import", folder)
    assert passages(shell, name, "text") == [("deep",)] * 3


def test_a_pdf_that_unpacks_to_too_much_is_stopped(shell, tmp_path, name):
    folder = save(tmp_path / name, {"good.txt": "Good", "bomb.pdf": pdf(b"q " * 20_000_000 + printed("End"))})
    assert "bomb.pdf: pdftotext was ended" in shell.refused("import", folder)
    assert passages(shell, name, "text") == [("Good",)]


def test_a_missing_pdftotext_is_named(server, tmp_path, name):
    folder = save(tmp_path / name, {"a.pdf": pdf(printed("Text"))})
    done = run_holdfast("import", str(folder), "--server", server.grpc_address, env={"PATH": str(tmp_path)})
    assert done.returncode == 1 and "poppler-utils" in done.stderr


def test_a_line_break_in_markdown_separates_words_in_any_letter_case(shell, tmp_path, name):
    shell("import", save(tmp_path / name, {"a.md": "one<BR>two<Br />three<br>four"}))
    assert passages(shell, name, "text") == [("one\ntwo\nthree\nfour",)]


def test_pages_without_text_are_counted(shell, tmp_path, name):
    files = {"a.pdf": pdf(printed("Cover"), b"", b""), "b.pdf": pdf(b"", printed("End")), "c.pdf": pdf(printed("All"))}
    notes = shell("import", save(tmp_path / name, files))["notes"]
    assert any(f"Pages without text have no passages: 3, most of all in {name}/a.pdf." in note for note in notes)
