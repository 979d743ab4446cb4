"""`import --float16`, and the other commands and functions that meet a field which is stored in 16 bits."""

import json
from collections.abc import Callable
from pathlib import Path
from types import ModuleType

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from backups import moment
from embedding_server import models as models
from expect import PARAMETER, refused
from model_change import rows_of as texts_of
from model_change import session as session
from model_change import stored, text_of
from pymilvus import MilvusClient
from rounded import VECTORS, check_collection, check_rows, is_rounded, rows_of
from shell import Shell
from shell import shell as shell
from shell import write as write

pytestmark = pytest.mark.process

Write = Callable[..., Path]


def lines(rows: list[dict]) -> str:
    return "\n".join(map(json.dumps, rows))


def test_a_sync_compares_rounded_values(shell: Shell, client: MilvusClient, name: str, write: Write) -> None:
    def sync(rows: list[dict]) -> dict[str, int]:
        changes = shell("import", write(lines(rows), "jsonl"), "--float16", "--sync")["changes"]
        return {kind: count for kind, count in changes.items() if count}

    rows = rows_of(range(9))
    assert sync([rows[0] | {"v": rows[1]["v"]}, *rows[1:]]) == {"added": 9}
    assert sync(rows) == {"changed": 1, "unchanged": 8}
    assert sync(rows) == {"unchanged": 9}
    assert shell("import", write(lines(rows), "jsonl"), "--type", "v=float_vector")["written"] == 0
    check_collection(client, name, range(9))
    check_rows(shell("query", name, "--fields", "v"), range(9))
    assert shell("search", name, json.dumps(rows[4]["v"]))[0]["id"] == 4

    unfit = write(lines([*rows, {"id": 9, "n": 9, "v": [1e5] * 16}]), "jsonl")
    message = shell.refused("import", unfit, "--sync")
    assert "line 10" in message and "100000 does not fit into float16" in message


def test_a_replacement_changes_or_keeps_the_bits(shell: Shell, client: MilvusClient, name: str, write: Write) -> None:
    # Vectors as NumPy prints them, which only a `FloatVector` field takes.
    file = write("id,v\n" + "".join(f"{key},[{' '.join(map(str, VECTORS[key]))}]\n" for key in range(5)))
    shell("import", file, "--metric", "L2", "--type", "v=float_vector")
    assert "stores the field v in 32 bits. Add --replace" in shell.refused("import", file, "--float16")
    for flags in (["--float16"], []):
        plan = shell("import", file, "--replace", "--drop-replaced", "--type", "v=float_vector", *flags)
        assert plan["fields"][1]["type"] == "float_vector" and any("16 bits" in note for note in plan["notes"])
        assert client.describe_index(name, "v")["metric_type"] == "L2"
        check_collection(client, name, range(5))
    assert shell("import", file, "--sync")["changes"]["unchanged"] == 5
    shell("import", file, "--replace", "--drop-replaced", "--fresh", "--type", "v=float_vector")
    assert not is_rounded(client, name)
    texts = write("id,text\n1,no vectors here\n")
    assert "--float16 has no effect" in shell.text("import", texts, "--float16", "--replace", "--dry-run")


def test_uploads_take_the_option_and_exports_keep_it(
    shell: Shell, client: MilvusClient, name: str, holdfast: ModuleType, tmp_path: Path
) -> None:
    admin = holdfast.Admin(shell.server.uri)
    admin.import_frame(pa.Table.from_pylist(rows_of(range(5))), name, float16=True)
    holdfast.insert(client, name, {"id": [5, 6], "n": [5, 6], "v": VECTORS[5:7]})
    check_collection(client, name, range(7))

    shell("export", name, "--to", tmp_path / "out.jsonl")
    check_rows(map(json.loads, (tmp_path / "out.jsonl").read_text().splitlines()), range(7))
    admin.import_file(tmp_path / "out.jsonl", name, float16=True, sync=True)
    shell("export", name, "--to", export := tmp_path / "out.parquet")
    table = pq.read_table(export)
    assert table.schema.field("v").type.value_type == pa.float32()
    check_rows(table.to_pylist(), range(7))
    client.drop_collection(name)
    shell("import", export, "--collection", name)
    check_collection(client, name, range(7))


def test_models_fill_the_field_also_through_a_change(session: tuple[Shell, MilvusClient], tmp_path: Path) -> None:
    shell, client = session
    (file := tmp_path / "notes.jsonl").write_text(lines(texts_of(range(50))))
    shell("import", file, "--embed", "text", "--model", "vowels", "--metric", "L2", "--type", "text=text", "--float16")
    field, expected = "text_embedding", {key: text_of(key) for key in range(50)}

    def check(model: str) -> None:
        assert is_rounded(client, "notes", field)
        assert stored(client, "notes", model, field, consistency_level="Strong") == expected
        assert client.search("notes", [text_of(7)], anns_field=field, limit=1)[0][0]["distance"] == 0

    check("vowels")
    before = moment()
    client.delete("notes", [1])
    shell("models", "change", "notes", "--model", "digits")
    # The restored row has the vector of only one model.
    shell("restore", "rows", "notes", "--at", before, "--filter", "id == 1")
    check("digits")

    # The models count letters, and 16 bits have no odd numbers above 2048.
    client.insert("notes", [{"id": 50, "text": "1" * 2049}])
    assert client.get("notes", [50], consistency_level="Strong")[0][field][1] == 2048
    client.delete("notes", [50])
    with refused(PARAMETER, "in the answer of its model, value 65530 does not fit into float16"):
        client.insert("notes", [{"id": 51, "text": "1" * 65530}])
    with refused(PARAMETER, "in the answer of its model, value 65530 does not fit into float16"):
        client.search("notes", ["1" * 65530], anns_field=field)
    shell("models", "switch", "notes")
    check("vowels")
