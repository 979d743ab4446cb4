"""`holdfast import` reads the shapes in which other programs save vectors, or stops and names the flag that decides."""

import base64
import json

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pymilvus import MilvusException
from shell import shell as shell
from shell import write as write

pytestmark = pytest.mark.process

VECTORS = [[row + place / 16 + 0.5 for place in range(8)] for row in range(3)]


def column(shell, name: str, field: str) -> list:
    return [row[field] for row in shell("query", name, "--fields", field, "--limit", 2000)]


SAVED_ANSWERS = {
    "qdrant": (
        {"result": {"points": [{"id": n, "vector": {"dense": it}} for n, it in enumerate(VECTORS)]}, "time": 0.1},
        "--rows result.points --column emb=vector.dense",
    ),
    "elasticsearch": (
        {"took": 1, "hits": {"hits": [{"_id": f"{n}", "_source": {"e": it, "n": n}} for n, it in enumerate(VECTORS)]}},
        "--rows hits.hits --column emb=_source.e",
    ),
    "pinecone": (
        {"namespace": "", "vectors": {f"{n}": {"id": f"{n}", "values": it} for n, it in enumerate(VECTORS)}},
        "--rows vectors --rename values=emb",
    ),
    "chroma": ({"ids": ["a", "b", "c"], "emb": VECTORS, "uris": None, "included": ["emb"]}, "--rows ."),
}


@pytest.mark.parametrize("store", SAVED_ANSWERS)
def test_a_saved_answer_needs_the_path_of_its_rows(shell, write, name, store):
    answer, flags = SAVED_ANSWERS[store]
    file = write(json.dumps(answer, indent=1), "json")
    assert "--rows" in shell.refused("import", file)
    [key] = [it for it in shell("import", file, *flags.split())["fields"] if it["key"]]
    assert key["column"] in ("id", "_id", "ids")
    assert column(shell, name, "emb") == VECTORS


def test_the_refusal_of_nested_vectors_has_the_flag_that_reads_them(shell, write, name):
    lines = [json.dumps({"body": {"data": [{"e": it}], "tokens": 2**62 + 1}}) for it in VECTORS]
    file, flag = write("\n".join(lines), "jsonl"), "--column embedding=body.data.0.e"
    assert flag in shell.refused("import", file)
    assert "no row has a value at body.e" in shell.refused("import", file, "--column", "embedding=body.e")
    shell("import", file, *flag.split())
    assert column(shell, name, "embedding") == VECTORS
    assert column(shell, name, "body") == [{"tokens": 2**62 + 1}] * 3


def test_vectors_in_strings(shell, write, name):
    def row(vector):
        packed = base64.b64encode(np.float32(vector).tobytes()).decode()
        return {"embedding": json.dumps(vector), "packed": packed, "bare": " ".join(map(str, vector))}

    file = write(json.dumps([row(it) for it in VECTORS]), "json")
    assert "--type bare=float_vector" in shell.refused("import", file, "--exclude", "embedding")
    shell("import", file, "--type", "packed=float_vector", "--type", "bare=float_vector")
    assert [column(shell, name, it) for it in ("embedding", "packed", "bare")] == [VECTORS] * 3


def test_arrays_and_sparse_vectors_of_postgres(shell, write, name):
    file = write('id,tags,terms\n1,"{a,""b c""}","{1:0.5,9:2}/9"\n')
    shell("import", file, "--type", "tags=array<varchar>", "--type", "terms=sparse_float_vector")
    assert shell("query", name, "--fields", "*") == [{"id": 1, "tags": ["a", "b c"], "terms": {"0": 0.5, "8": 2.0}}]


@pytest.mark.parametrize("key", ["sparse", "terms"])
def test_a_sparse_vector_with_many_entries_is_not_taken_for_a_hidden_dense_one(shell, tmp_path, name, key):
    values = [{"indices": list(range(200 + row)), "values": [0.5] * (200 + row)} for row in range(2)]
    pq.write_table(pa.table({"id": [0, 1], key: values}), file := tmp_path / f"{name}.parquet")
    assert shell("import", file)["written"] == 2
    vectors = [{str(index): 0.5 for index in it["indices"]} for it in values]
    # Only a name that suggests vectors decides the type.
    assert column(shell, name, key) == (vectors if key == "sparse" else values)


def test_an_array_is_joined_with_a_table_of_its_length(shell, tmp_path, name):
    (folder := tmp_path / name).mkdir()
    pq.write_table(pa.table({"id": range(1000)}), folder / "table.parquet", row_group_size=300)
    vectors = np.arange(1000, dtype="f4").repeat(300).reshape(1000, 300) + 1
    np.save(folder / "vector.npy", vectors[1:])
    assert "can't be joined" in shell.refused("import", folder)
    np.save(folder / "vector.npy", vectors)
    assert shell("import", folder)["written"] == 1000
    assert column(shell, name, "vector") == vectors.tolist()


@pytest.mark.parametrize("form", ["batches", "npz", "fvecs", "arrow"])
def test_binary_formats(shell, tmp_path, name, form):
    (folder := tmp_path / name).mkdir()
    vectors = np.float32(VECTORS)
    if form == "batches":
        np.save(folder / "vector_9.npy", vectors[:1])
        np.save(folder / "vector_10.npy", vectors[1:])
    elif form == "npz":
        np.savez_compressed(folder / "all.npz", vector=vectors, id=np.arange(3))
    elif form == "fvecs":
        (folder / "base.fvecs").write_bytes(b"".join(np.int32(8).tobytes() + it.tobytes() for it in vectors))
    else:
        (folder / "state.json").write_text('{"_split": null}')
        table = pa.table({"vector": VECTORS})
        with pa.ipc.new_stream(folder / "data.arrow", table.schema) as writer:
            writer.write_table(table)
    shell("import", folder)
    assert column(shell, name, "vector") == VECTORS


def test_a_file_without_the_vectors_and_a_missing_header_stop_the_import(shell, write):
    files = [write(json.dumps({"vector": VECTORS[0]}), "jsonl"), write('{"seconds": 3}', "ndjson")]
    assert f"file {files[1]} has no column" in shell.refused("import", *files)
    assert "seems to be a row" in shell.refused("import", write("Where is my parcel?\nWho are you?\n"))


def test_another_encoding_a_replacement_and_a_drop(shell, write, name, client):
    file = write("")
    file.write_bytes("town\nZürich\n".encode("latin-1"))
    assert "--encoding" in shell.refused("import", file)
    shell("import", file, "--encoding", "latin1")
    assert "allow_insert_auto_id" not in client.describe_collection(name)["properties"]
    shell.refused("import", file, "--replace")
    assert column(shell, name, "town") == ["Zürich"]
    shell("import", write("city\nBern\n"), "--replace")
    assert column(shell, name, "city") == ["Bern"]
    shell("drop", name)
    assert "collection" in shell.refused("drop", name)


@pytest.mark.parametrize("values", [[{"bytes": b"\xff"}], ["word", ["a list"]]])
def test_the_refusal_of_a_column_names_the_flag_that_leaves_it_out(shell, tmp_path, name, values):
    for number, value in enumerate(values):
        pq.write_table(pa.table({"emb": VECTORS[:1], "odd": [value]}), tmp_path / f"{number}.parquet")
    assert "--exclude" in shell.refused("import", tmp_path, "--collection", name)
    assert shell("import", tmp_path, "--collection", name, "--exclude", "odd")["written"] == len(values)


@pytest.mark.parametrize("odd", [None, "n/a"])
def test_a_damaged_vector_does_not_turn_its_column_into_json(shell, write, odd):
    file = write(json.dumps([{"embedding": [odd, 1.5]}, {"embedding": [0.5, 1.5]}]), "json")
    assert "--type embedding=json" in shell.refused("import", file)
    assert shell("import", file, "--type", "embedding=json")["written"] == 2


def test_strings_beside_lists_stay_strings_also_through_an_export(shell, write, name, tmp_path):
    values = [["a"], "[2024]", "null"]
    rows = [{"id": n, "source": it, "vector": VECTORS[n]} for n, it in enumerate(values)]
    shell("import", write("\n".join(map(json.dumps, rows)), "jsonl"))
    assert column(shell, name, "source") == values
    shell("export", name, "--to", file := tmp_path / f"{name}_again.jsonl")
    shell("import", file)
    assert column(shell, f"{name}_again", "source") == values


def test_rows_above_a_lowered_max_length_are_read_and_exported_but_not_written(shell, write, client, name, tmp_path):
    row = {"id": 1, "text": "12345678", "vector": VECTORS[0]}
    shell("import", file := write(json.dumps(row), "jsonl"))
    client.alter_collection_field(name, "text", {"max_length": 4})
    client.insert(name, row | {"id": 2, "text": "1234"})
    with pytest.raises(MilvusException, match="max length: 4"):
        client.insert(name, row)
    assert "max length: 4" in shell.refused("import", file)
    client.flush(name)
    shell("export", name, "--to", tmp_path / "all.parquet")
    assert pq.read_table(tmp_path / "all.parquet")["text"].to_pylist() == ["12345678", "1234"]
