"""The analyzer that an import chooses finds the words of every script, and leaves stop words out of questions."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from expect import PARAMETER, refused
from pymilvus import DataType, LexicalHighlighter, MilvusClient
from shell import Shell
from shell import shell as shell

pytestmark = pytest.mark.process

ENGLISH = [
    "Everybody who works here has thirty days of paid holiday in each year, and takes them when it suits the team.",
    "How do I do it, and what do I do if I can't? To be or not to be, that is what they asked of the people here.",
    "The company’s kitchen is cleaned on Fridays, and the program calls `json.dumps` before it sets max_pool_size.",
]
FRENCH = [
    "Après l'installation du programme, il faut redémarrer la machine pour que les changements prennent effet.",
    "Les vacances sont de trente jours par an, et chacun les prend quand cela convient à ses collègues de bureau.",
]
#: Texts, and a word that only each of them has.
LATER = {
    "export PORT=8080 のようにサーバーは起動するときに環境変数を読み込みます。": "環境変数",
    "左のサイドバーにはリンクが並びます。": "サイドバー",
    "我们明天去图书馆看书。": "图书馆",
    "ฉันชอบกินข้าวผัดที่โรงเรียน": "โรงเรียน",
}


def load(shell: Shell, folder: Path, name: str, texts: list[str]) -> str:
    file = folder / f"{name}.jsonl"
    file.write_text("".join(json.dumps({"id": key, "text": text}) + "\n" for key, text in enumerate(texts)))
    return shell.text("import", file, "--sync", "--text", "text")


def found(client: MilvusClient, name: str, query: str) -> list[int]:
    return [hit["id"] for hit in client.search(name, [query], consistency_level="Strong")[0]]


@pytest.mark.parametrize("first", [ENGLISH, FRENCH, ["ok"]], ids=["english", "french", "unknown"])
def test_scripts_without_spaces_are_split_when_they_arrive_later(
    shell: Shell, client: MilvusClient, tmp_path: Path, name: str, first: list[str]
) -> None:
    load(shell, tmp_path, name, first)
    load(shell, tmp_path, name, [*first, *LATER])
    assert [found(client, name, word) for word in LATER.values()] == [[len(first) + at] for at in range(len(LATER))]


def test_a_question_is_not_matched_by_its_stop_words(
    shell: Shell, client: MilvusClient, tmp_path: Path, name: str
) -> None:
    load(shell, tmp_path, name, ENGLISH)
    question = "How do I get the holidays?"
    assert found(client, name, question) == [0]
    assert found(client, name, "to be or not to be") == [1]
    highlighter = LexicalHighlighter(highlight_search_text=True, fragment_size=1)
    [[hit]] = client.search(name, [question], highlighter=highlighter)
    assert hit["highlight"]["text"]["fragments"] == ["<em>holiday</em>"]

    client.alter_collection_field(name, "text", {"query_stop_words": "none"})
    assert found(client, name, question)[0] == 1
    with refused(PARAMETER, "query_stop_words: must be `english` or `none`"):
        client.alter_collection_field(name, "text", {"query_stop_words": "klingon"})


def test_phrases_keep_their_stop_words(client: MilvusClient, name: str) -> None:
    schema = client.create_schema(auto_id=True)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("text", DataType.VARCHAR, max_length=100, enable_analyzer=True, enable_match=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
    index = client.prepare_index_params()
    index.add_index("vector", index_type="FLAT", metric_type="L2")
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    client.alter_collection_field(name, "text", {"query_stop_words": "english"})
    client.insert(name, [{"text": text, "vector": [0, 1]} for text in ("state of the art", "state in an art")])
    rows = client.query(name, 'phrase_match(text, "state of the art")', output_fields=["text"])
    assert [row["text"] for row in rows] == ["state of the art"]


def test_signs_separate_words(shell: Shell, client: MilvusClient, tmp_path: Path, name: str) -> None:
    load(shell, tmp_path, name, ENGLISH)
    assert [found(client, name, word) for word in ("dumps", "pool", "company")] == [[2]] * 3
    load(shell, tmp_path, f"{name}_french", FRENCH)
    assert found(client, f"{name}_french", "installations") == [0]
