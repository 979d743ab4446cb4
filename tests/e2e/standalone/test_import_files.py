"""Files as programs and people save them give the rows of a clean file, or a message that names the cause."""

import datetime
import functools
import gzip
import json
import sys
from decimal import Decimal

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from importing import importer
from pymilvus import DataType
from pymilvus.bulk_writer import BulkFileType, LocalBulkWriter
from saved_files import saved
from server import PROJECT

pytestmark = pytest.mark.process

ROWS = [
    {"id": 1, "vector": [0.5, 2.0], "title": 'Zoë; "a", b', "price": 9.5, "stock": 5},
    {"id": 2, "vector": [3.0, 4.0], "title": None, "price": None, "stock": None},
    {"id": 3, "vector": [5.0, 6.0], "title": "漢字\n🦀", "price": 2.0, "stock": 1500},
]
FRAME = pd.DataFrame(ROWS)
TABLE = pa.Table.from_pylist(ROWS)
BYTES_MAX = 4 << 20


@pytest.fixture(scope="module")
def imports(tmp_path_factory, _servers):
    env = {"HOLDFAST_IMPORT__FILE_BYTES_MAX": str(BYTES_MAX)}
    with importer(tmp_path_factory.mktemp("files"), _servers, env) as running:
        create(running.client, "shop")
        yield running


@pytest.fixture
def start_importer(tmp_path, _servers):
    return functools.partial(importer, tmp_path, _servers)


def create(client, name, *fields, dynamic=True):
    """A collection for `ROWS`, or with these fields beside `id` and `vector`. Returns its schema."""
    schema = client.create_schema(enable_dynamic_field=dynamic)
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("vector", DataType.FLOAT_VECTOR, dim=2)
    index = client.prepare_index_params()
    index.add_index("vector", index_type="FLAT", metric_type="L2")
    usual = [
        ("title", DataType.VARCHAR, {"max_length": 99, "nullable": True}),
        ("price", DataType.DOUBLE, {"nullable": True}),
        ("stock", DataType.INT64, {"nullable": True}),
    ]
    for field, kind, options in fields or usual:
        schema.add_field(field, kind, **options)
        if kind.name.endswith("VECTOR"):
            metric = {"BINARY_VECTOR": "HAMMING"}.get(kind.name, "IP")
            index.add_index(field, index_type="AUTOINDEX", metric_type=metric)
    client.create_collection(name, schema=schema, index_params=index, consistency_level="Strong")
    return schema


def take(imports, name="shop"):
    """The rows of a collection, which is empty afterwards."""
    rows = imports.client.query(name, filter="id >= 0", output_fields=["*"])
    rows = sorted(({**row, "vector": list(row["vector"])} for row in rows), key=lambda row: row["id"])
    if rows:
        imports.client.delete(name, ids=[row["id"] for row in rows])
    return rows


def with_columns(**columns):
    return pa.table({name: TABLE[name] for name in TABLE.column_names} | columns)


def cast(**types):
    return with_columns(**{name: TABLE[name].cast(kind) for name, kind in types.items()})


def compressed(codec, version):
    options = {"data_page_version": version, "write_page_checksum": True, "row_group_size": 1}
    return lambda path: pq.write_table(TABLE, path, compression=codec, **options)


def csv(**options):
    return FRAME.to_csv(**{"index": False} | options)


SAME = {
    **{f"{c}-{v}.parquet": compressed(c, v) for c in ("gzip", "brotli", "lz4") for v in ("1.0", "2.0")},
    "gaps.parquet": FRAME.to_parquet,
    "picked.parquet": FRAME.iloc[[2, 0, 1]].to_parquet,
    "range-as-key.parquet": FRAME.drop(columns="id").set_index(pd.RangeIndex(1, 4, name="id")).to_parquet,
    "nan.parquet": with_columns(price=[9.5, np.nan, 2.0], stock=[5.0, np.nan, 1500.0]),
    "half.parquet": cast(vector=pa.list_(pa.float16(), 2), price=pa.float16(), title=pa.large_string()),
    "decimals.parquet": with_columns(
        price=[Decimal("9.50"), None, Decimal(2)], title=TABLE["title"].dictionary_encode()
    ),
    "texts.parquet": with_columns(vector=[json.dumps(row["vector"]) for row in ROWS], stock=["5", None, "1500"]),
    "mark.json": "\ufeff" + json.dumps(ROWS),
    "powershell.json": json.dumps(ROWS, indent=2).encode("utf-16"),
    "lines.json": FRAME.to_json(orient="records", lines=True),
    "nan.json": json.dumps(FRAME.to_dict("records")),
    "no-keys.json": json.dumps([{**row, "$meta": None} for row in ROWS]),
    "lines.jsonl.gz": lambda path: FRAME.to_json(path, orient="records", lines=True),
    "index.csv.gz": FRAME.to_csv,
    "no-keys.csv": FRAME.assign(**{"$meta": None}).to_csv(index=False),
    "excel.csv": "\ufeff" + csv(sep=";", lineterminator="\r\n") + ";;;;\r\n",
    "excel-sep.csv": "sep=;\r\n" + csv(sep=";", lineterminator="\r\n"),
    "excel-unicode.txt": csv(sep="\t", lineterminator="\r\n").encode("utf-16"),
}


@pytest.mark.parametrize("name", SAME)
def test_a_file_gives_the_rows_of_a_clean_one(imports, name):
    assert imports.run("shop", saved(imports, name, SAME[name])) == ""
    assert take(imports) == ROWS


def flipped_number(path):
    pq.write_table(TABLE, path, compression="none", write_page_checksum=True, write_statistics=False)
    path.write_bytes(path.read_bytes().replace(np.float64(9.5).tobytes(), np.float64(19).tobytes()))


def no_rows_in_footer(path):
    pq.write_table(pa.table({"id": range(41), "vector": [[1.0, 2.0]] * 41}), path, store_schema=False)
    # The number of rows, and the beginning of the list of row groups after it.
    path.write_bytes(path.read_bytes().replace(bytes([0x16, 2 * 41, 0x19, 0x1C]), bytes([0x16, 0, 0x19, 0x1C])))


HEAD = "id;vector;title\n"
REFUSED = {
    "open-quote.csv": (HEAD + '1;[1,2];a\n2;[1,2];"b\n3;[1,2];c\n', "line 3: a quote opens"),
    "two-open-quotes.csv": (HEAD + '1;[1,2];"a\n2;[1,2];"b\n', "line 2: a quote opens"),
    "rounded-key.csv": (HEAD + "9.78316E+12;[1,2];a\n9.78316E+12;[1,2];b\n", "all its digits"),
    "letter-case.csv": ("id;vector;Stock\n1;[1,2];3\n", "the field is called stock"),
    "letter-case.json": (json.dumps([{"id": 1, "vector": [1, 2], "Stock": 3}]), '"Stock" instead'),
    "letter-case.parquet": (TABLE.rename_columns({"stock": "Stock"}), "the field is called stock"),
    "other-key.csv": ("key;vector\n1;[1,2]\n", 'the columns "key", "vector"'),
    "title.csv": ("Our shop\n\n" + csv(), "no title above it"),
    "thousands.csv": ("id;vector;stock\n1;[1,2];2.000\n", "between thousands"),
    "decimal-comma.csv": ("id;vector;price\n1;[1,2];9,5\n", "decimal point"),
    "comma-list.csv": ("id;vector\n1;[0,5 2]\n", "json.dumps"),
    "windows.csv": ((HEAD + "1;[1,2];Zoë\n").encode("cp1252"), "line 2: it is not UTF-8"),
    "cut.csv.gz": (gzip.compress(csv().encode())[:-9], "can't be decompressed"),
    "large.csv.gz": (gzip.compress(HEAD.encode() + b"\n" * BYTES_MAX), "import.file_bytes_max"),
    "by-column.json": (FRAME.to_json(), 'orient="records"'),
    "fraction.parquet": (with_columns(stock=[5.0, None, 1.5]), "row 2: field stock: 1.5 is not a whole number"),
    "inexact.parquet": (with_columns(stock=[2.0**53, None, 1.0]), "may have lost digits"),
    "float-key.parquet": (cast(id=pa.float64()), "may have lost digits"),
    "flipped.parquet": (flipped_number, "checksum is wrong"),
    "no-rows.parquet": (no_rows_in_footer, "its row groups have 41 rows"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_a_doubtful_file_is_refused_with_its_cause(imports, name):
    content, cause = REFUSED[name]
    options = {"sep": ";"} if isinstance(content, str) and content.startswith("id;") else {}
    reason = imports.run("shop", saved(imports, name, content), **options)
    stored = take(imports)
    assert cause in reason and name in reason
    assert stored == []


@pytest.mark.parametrize("codec", ["gzip", "brotli"])
def test_a_page_can_not_expand_beyond_its_header(imports, codec):
    def write(path):
        table = pa.table({"id": [1], "vector": [[1.0, 2.0]], "title": ["x" * 100_000]})
        pq.write_table(table, path, compression=codec, use_dictionary=False, write_statistics=False)
        start = pq.read_metadata(path).row_group(0).column(2).data_page_offset
        content = bytearray(path.read_bytes())
        # The last of the three bytes that have the size of the page before its compression.
        content[start + 5] = 1
        path.write_bytes(content)

    assert "not the size that its header names" in imports.run("shop", saved(imports, "a.parquet", write))


def test_parquet_columns_of_other_types_fill_their_fields(imports):
    numbers = {"element_type": DataType.INT32, "max_capacity": 4, "nullable": True}
    create(
        imports.client,
        "types",
        ("half", DataType.FLOAT16_VECTOR, {"dim": 2}),
        ("bits", DataType.BINARY_VECTOR, {"dim": 16}),
        ("sparse", DataType.SPARSE_FLOAT_VECTOR, {}),
        ("tags", DataType.ARRAY, numbers),
        ("doc", DataType.JSON, {"nullable": True}),
        ("price", DataType.DOUBLE, {"nullable": True}),
        ("title", DataType.VARCHAR, {"max_length": 9, "nullable": True}),
    )
    clean = {"id": 1, "vector": [1, 2], "half": [0.5, 3], "bits": [255, 1], "sparse": {"7": 0.5}, "tags": []}
    clean |= {"doc": {"a": [1, 2]}, "price": 3, "year": 1999, "day": "2020-02-29", "at": "2020-02-29T01:02:03Z"}
    assert imports.run("types", saved(imports, "clean.json", json.dumps([{**clean, "more": True}]))) == ""
    expected = take(imports, "types")
    columns = {name: [value] for name, value in clean.items()} | {
        "title": [None],
        "$meta": ['{"more": true}'],
        "day": [datetime.date(2020, 2, 29)],
        "at": [datetime.datetime(2020, 2, 29, 1, 2, 3, tzinfo=datetime.UTC)],
    }
    halves = np.array([0.5, 3], np.float16)
    for other in (
        {"half": [halves], "bits": [b"\xff\x01"], "sparse": [{"indices": [7], "values": [0.5]}]},
        {
            "half": [halves.tobytes()],
            "bits": pa.array([b"\xff\x01"], pa.binary(2)),
            "sparse": pa.array([[(7, 0.5)]], pa.map_(pa.int32(), pa.float32())),
        },
    ):
        assert imports.run("types", saved(imports, "a.parquet", pa.table(columns | other))) == ""
        assert take(imports, "types") == expected


def test_numpy_files_of_pymilvus_are_columns(imports):
    fields = [("title", DataType.VARCHAR, {"max_length": 9}), ("doc", DataType.JSON, {}), ("on", DataType.BOOL, {})]
    schema = create(imports.client, "numpy", *fields)
    rows = [
        {"id": i, "vector": [i / 2, 1.0], "title": "é🦀"[: i % 3], "doc": {"i": i}, "on": i > 2, "extra": [i]}
        for i in range(6)
    ]
    with LocalBulkWriter(schema, str(imports.folder), file_type=BulkFileType.NUMPY) as writer:
        for row in rows:
            writer.append_row(dict(row))
            if row["id"] % 3 == 2:
                writer.commit()
        first, second = writer.batch_files
    assert imports.run("numpy", *first, *second) == ""
    assert take(imports, "numpy") == rows

    [vectors] = [file for file in first if file.endswith("vector.npy")]
    np.save(vectors, np.asfortranarray([row["vector"] for row in rows[:3]]))
    assert imports.run("numpy", *first) == ""
    assert take(imports, "numpy") == rows[:3]
    np.save(vectors, np.zeros((2, 2)))
    assert "vector.npy: it has 2 rows" in imports.run("numpy", *first)
    np.save(vectors, np.array([[1.0, 2.0], None, None], object))
    assert "Python objects" in imports.run("numpy", *first)


def test_options_work_or_are_refused(imports):
    file = saved(imports, "a.csv", csv(sep=":", na_rep="false"))
    for key in ("auto_commit", "AUTO_COMMIT", "header"):
        clean = saved(imports, "a.json", json.dumps(ROWS))
        assert key.lower() in imports.run("shop", clean, **{key: "False"})
    assert take(imports) == []
    assert imports.run("shop", file, SEP=":", nullkey="false", auto_commit="True") == ""
    assert take(imports) == ROWS


def test_the_log_has_no_values_of_rows(imports):
    file = saved(imports, "a.json", json.dumps([{"id": 1, "vector": [1, 2], "stock": "a-diagnosis"}]))
    assert "a-diagnosis" in imports.run("shop", file)
    log = imports.server.log.read_text()
    assert "an import has failed" in log and "a-diagnosis" not in log


def test_a_folder_is_read_without_openat2_and_nothing_leads_out_of_it(tmp_path, start_importer):
    wrapper = [sys.executable, str(PROJECT / "tests/e2e/support/without_openat2.py")]
    with start_importer(wrapper=wrapper) as imports:
        create(imports.client, "shop")
        (imports.folder / "2020").mkdir()
        for file in (imports.folder / "2020/a.json", tmp_path / "a.json"):
            file.write_text(json.dumps(ROWS))
        for link, target in {"last": "2020", "up": "..", "whole": tmp_path, "b.json": "../a.json"}.items():
            (imports.folder / link).symlink_to(target)
        assert imports.run("shop", "last/a.json") == ""
        assert take(imports) == ROWS
        for name in ("../a.json", "last/../../a.json", "up/a.json", "whole/a.json", "b.json"):
            assert "leads out of the folder" in imports.run("shop", name)


def test_a_database_can_be_confined_to_its_folder(start_importer):
    with start_importer({"HOLDFAST_IMPORT__BY_DATABASE": "true"}) as imports:
        imports.client.create_database("other")
        imports.client.use_database("other")
        create(imports.client, "shop")
        for database in ("default", "other"):
            (imports.folder / database).mkdir()
            (imports.folder / database / "a.json").write_text(json.dumps(ROWS))
        (imports.folder / "other/link.json").symlink_to("../default/a.json")
        for name in ("default/a.json", imports.folder / "default/a.json", "other/../default/a.json", "other/link.json"):
            assert "folder" in imports.run("shop", name, database="other")
            assert "folder" in imports.run("shop", "other/a.json", name, database="other")
        assert take(imports) == []
        assert imports.run("shop", "other/a.json", database="other") == ""
        assert take(imports) == ROWS
