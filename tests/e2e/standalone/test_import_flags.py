"""Each flag of `holdfast import` works with each format and encoding, or is refused. Its guesses go by words."""

import gzip
import io
import json
import subprocess

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyarrow import feather
from server import find_binary, inherited_environment, run_holdfast
from shell import shell as shell
from shell import write as write

pytestmark = pytest.mark.process

ROWS = [
    {"id": 1, "name": "Café Lotus", "rating": "5", "info": {"city": "Bern"}, "day": "2024-01-31"},
    {"id": 2, "name": "Mill", "rating": "n.a.", "info": {"city": "Graz"}, "day": "2024-02-01"},
]
TEXTS = {
    "csv": "id:name:rating:day\n1:Café Lotus:5:2024-01-31\n2:Mill:n.a.:2024-02-01\n",
    "json": json.dumps(ROWS, ensure_ascii=False),
    "jsonl": "\n".join(json.dumps(row, ensure_ascii=False) for row in ROWS),
}
ENCODINGS = {
    "utf-8": ("utf-8", []),
    "byte order mark": ("utf-8-sig", []),
    "utf-16": ("utf-16", []),
    "latin1": ("latin1", ["--encoding", "latin1"]),
}
#: Flags for all formats, which `check_common_flags` finds in the plan.
COMMON = "--key name --type id=int16 --rename day=opened --timezone Europe/Berlin --text rating --analyzer english"


def binary(form: str) -> bytes:
    file, table = io.BytesIO(), pa.Table.from_pylist(ROWS)
    if form == "npy":
        np.save(file, np.ones((2, 8), np.float32))
    elif form == "parquet":
        pq.write_table(table, file)
    else:
        feather.write_feather(table, file, compression={"feather": "lz4", "arrow": "zstd"}[form])
    return file.getvalue()


def check_common_flags(shell, name: str, *words) -> None:
    fields = {it["name"]: it for it in shell("import", *words, *COMMON.split(), "--collection", name)["fields"]}
    assert fields["name"]["key"] and fields["id"]["type"] == "int16" and {"opened", "rating_bm25"} <= fields.keys()
    assert [row["name"] for row in shell("query", name)] == ["Café Lotus", "Mill"]


@pytest.mark.parametrize("is_compressed", [False, True], ids=["plain", "gzip"])
@pytest.mark.parametrize("encoding", ENCODINGS)
@pytest.mark.parametrize("form", TEXTS)
def test_flags_with_text_files(shell, tmp_path, name, form, encoding, is_compressed):
    codec, flags = ENCODINGS[encoding]

    def save(text: str):
        file = tmp_path / (f"{name}.{form}.gz" if is_compressed else f"{name}.{form}")
        file.write_bytes(gzip.compress(text.encode(codec)) if is_compressed else text.encode(codec))
        return file

    flags = [*flags, "--null", "n.a."]
    if form == "csv":
        file = save(TEXTS[form])
        for refused in (["--rows", "value"], ["--column", "city=info.city"]):
            assert refused[0] in shell.refused("import", file, *flags, *refused)
        flags += ["--separator", ":"]
    else:
        file = save(f'{{"value": {TEXTS["json"]}}}' if form == "json" else TEXTS[form])
        flags += ["--column", "city=info.city", *(["--rows", "value"] if form == "json" else [])]
        assert "--separator" in shell.refused("import", file, *flags, "--separator", ":")
    check_common_flags(shell, name, file, *flags)
    rows = shell("query", name)
    assert [row["rating"] for row in rows] == ["5", None]
    assert form == "csv" or [row["city"] for row in rows] == ["Bern", "Graz"]


@pytest.mark.parametrize("form", ["parquet", "feather", "arrow", "npy"])
def test_flags_with_binary_files(shell, tmp_path, name, form):
    (file := tmp_path / f"{name}.{form}").write_bytes(binary(form))
    for flag, value in {"null": "n.a.", "separator": ":", "encoding": "latin1", "rows": "a", "column": "a=b"}.items():
        assert f"--{flag}" in shell.refused("import", file, f"--{flag}", value)
    if form != "npy":
        check_common_flags(shell, name, file)


def test_a_flag_without_an_effect_gets_a_note(shell, write):
    assert "--metric has no effect" in shell.text(
        "import", write("id,text\n1,Some words\n"), "--metric", "L2", "--dry-run"
    )
    file = write('{"id": 1, "vector": [0.5, 1]}', "jsonl")
    assert "--analyzer has no effect" in shell.text("import", file, "--analyzer", "english", "--dry-run")


@pytest.mark.parametrize("form", ["csv", "json", "jsonl", "parquet", "feather", "npy"])
def test_standard_input_has_any_format(shell, name, form):
    texts = TEXTS | {"csv": TEXTS["csv"].replace(":", ",")}
    content = gzip.compress(texts[form].encode("utf-16")) if form in texts else binary(form)
    command = [find_binary(), "import", "-", "--collection", name, "--server", shell.server.grpc_address]
    subprocess.run(command, input=content, env=inherited_environment(), capture_output=True, check=True)
    assert shell("query", name, "--count") == 2
    assert "--collection" in run_holdfast("import", "-", "--server", shell.server.grpc_address).stderr


@pytest.mark.parametrize("title", ["A Winter of Wolves", "狼的冬天，2024年"])
def test_keyword_search_goes_to_words_and_not_to_links_or_codes(shell, write, title):
    row = {"id": 1, "title": title, "url": "https://example.com/books/a/long/path.jpg", "sha": "9f86d081" * 8}
    row |= {"slug": "a-winter-of-wolves-second-edition", "mail": "somebody.with.a.long.name@example.com"}
    assert shell("import", write(json.dumps(row), "jsonl"), "--dry-run")["fields"][-1]["name"] == "title_bm25"


def test_an_export_of_mongodb_keeps_its_keys_and_dates(shell, write, name, new_name):
    dates = ["2024-04-01T00:00:00Z", {"$numberLong": "-86400000"}]
    for title in ("First draft", "Second draft"):
        rows = [
            {"_id": {"$oid": f"65a0f4{n}"}, "title": title, "at": {"$date": date}, "n": {"$numberLong": f"{2**62 + n}"}}
            for n, date in enumerate(dates)
        ]
        shell("import", file := write("\n".join(map(json.dumps, rows)), "json"))
    assert shell("query", name, "--filter", "at < ISO '2000-01-01T00:00:00Z'") == [
        {"_id": "65a0f41", "title": "Second draft", "at": "1969-12-31T00:00:00Z", "n": 2**62 + 1}
    ]
    assert shell("query", name, "--count") == 2
    # A JSON field keeps the wrapper, as in collections that earlier releases have made.
    shell("import", file, "--collection", kept := new_name(), "--type", "_id=json")
    assert shell("query", kept, "--fields", "_id")[0]["_id"] == {"$oid": "65a0f40"}


def test_a_folder_has_a_document_in_each_file(shell, tmp_path, name):
    (folder := tmp_path / name).mkdir()
    for key in (1, 2):
        document = {"id": key, "title": "Some words", "authors": [{"name": "Ada"}]}
        (folder / f"{key}.json").write_text(json.dumps(document, indent=2))
    assert "Each file is one row" in shell.text("import", folder)
    assert [row["authors"] for row in shell("query", name)] == [[{"name": "Ada"}]] * 2
