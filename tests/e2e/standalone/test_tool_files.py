"""What data tools write by default is read right, or refused with its cause. `tests/files/write.py` has made the files."""

import json
import shutil
from datetime import UTC, datetime
from uuid import UUID

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import shapely
from importing import importer
from pymilvus import DataType
from saved_files import saved
from server import PROJECT

pytestmark = pytest.mark.process

FILES = PROJECT / "tests/files"
#: As a collection in Berlin shows them.
COLUMNS = {
    "id": [1, 2, 2**53 + 1],
    "vector": [[0.5, 2.0], [-3.0, 0.25], [1.0, 0.0]],
    "title": ['Zoë\'s "a", b', None, "00123"],
    "stock": [5, None, 1500],
    "price": [9.5, None, 0.25],
    "sold": [True, None, False],
    "seen": ["2025-05-01T12:00:00.25+02:00", None, "9999-12-31T01:00:00+01:00"],
    "day": ["2025-05-01T00:00:00+02:00", None, "1950-01-31T00:00:00+01:00"],
    "tags": [["a", "it's, b"], None, []],
    "doc": [{"n": 1, "on": True}, None, {"n": 2, "on": False}],
    "parts": [[{"page": 1, "text": "a"}, {"page": 2, "text": "b"}], None, []],
    "geometry": ["POINT (13.4 52.5)", None, "POLYGON ((0 0, 4 0, 4 4, 0 0))"],
    "uuid": ["123e4567-e89b-12d3-a456-426614174000", None, "00000000-0000-0000-0000-000000000001"],
}
#: The columns of the files whose names begin so. The others have all but the last two.
WRITTEN = {
    "duckdb": list(COLUMNS),
    "geopandas": ["id", "title", "stock", "geometry"],
    "polars.csv": ["id", "title", "stock", "price", "sold", "seen", "day"],
    "spark-ml": ["id", "vector"],
}
REFUSED = {
    "datasets.jsonl": 'date_format="iso"',
    "pandas.jsonl": 'date_format="iso"',
    "pandas.json": 'orient="records"',
    "geopandas-mercator.parquet": "to_crs(4326)",
    "geopandas-mercator.geojson": "to_crs(4326)",
    "spark.csv": "in Spark",
    "spark-header.csv": "in Spark",
}


@pytest.fixture(scope="module")
def imports(tmp_path_factory, _servers):
    with importer(tmp_path_factory.mktemp("tools"), _servers) as running:
        client = running.client
        schema, index = client.create_schema(), client.prepare_index_params()
        part = client.create_struct_field_schema()
        part.add_field("page", DataType.INT32)
        part.add_field("text", DataType.VARCHAR, max_length=9)
        schema.add_field("id", DataType.INT64, is_primary=True)
        for field, kind, options in [
            ("vector", DataType.FLOAT_VECTOR, {"dim": 2}),
            ("title", DataType.VARCHAR, {"max_length": 20}),
            ("stock", DataType.INT16, {}),
            ("price", DataType.DOUBLE, {}),
            ("sold", DataType.BOOL, {}),
            ("seen", DataType.TIMESTAMPTZ, {}),
            ("day", DataType.TIMESTAMPTZ, {}),
            ("tags", DataType.ARRAY, {"element_type": DataType.VARCHAR, "max_capacity": 2, "max_length": 36}),
            ("doc", DataType.JSON, {}),
            ("parts", DataType.ARRAY, {"element_type": DataType.STRUCT, "max_capacity": 2, "struct_schema": part}),
            ("geometry", DataType.GEOMETRY, {}),
            ("uuid", DataType.VARCHAR, {"max_length": 36}),
        ]:
            schema.add_field(field, kind, nullable=True, **options)
        index.add_index("vector", index_type="FLAT", metric_type="L2")
        settings = {"consistency_level": "Strong", "properties": {"timezone": "Europe/Berlin"}}
        client.create_collection("books", schema=schema, index_params=index, **settings)
        yield running


def imported(imports, file, columns) -> dict[str, list]:
    imports.client.delete("books", filter="id >= 0")
    assert imports.run("books", file) == ""
    rows = imports.client.query("books", "id >= 0", list(columns))
    return {column: [row[column] for row in rows] for column in columns}


@pytest.mark.parametrize("file", sorted(path.name for path in FILES.glob("*.*") if path.suffix != ".py"))
def test_the_default_output_of_a_tool(imports, file):
    shutil.copy(FILES / file, imports.folder)
    if file in REFUSED:
        reason = imports.run("books", file)
        assert REFUSED[file] in reason and file in reason
        return
    columns = next((names for start, names in WRITTEN.items() if file.startswith(start)), list(COLUMNS)[:-2])
    rows = 2 if file == "pandas-iso.jsonl" else 3
    assert imported(imports, file, columns) == {column: COLUMNS[column][:rows] for column in columns}


def test_nested_parquet_values_keep_their_meaning(imports):
    uuids = pa.array([UUID(COLUMNS["uuid"][0]).bytes], pa.uuid())
    columns = {
        "id": [1],
        "doc": [
            {"until": [datetime(9999, 12, 31, tzinfo=UTC)], "opens": datetime(2025, 5, 1, 9, 30, tzinfo=UTC).time()}
        ],
        "tags": pa.ListArray.from_arrays([0, 1], uuids),
        "parts": [{"page": [1, 2], "text": ["a", "b"]}],
        "geometry": [shapely.Point(13.4, 52.5).wkb],
    }
    file = imports.folder / "nested.parquet"
    pq.write_table(pa.table(columns), file, use_deprecated_int96_timestamps=True)
    assert imported(imports, file, columns) == {column: COLUMNS[column][:1] for column in columns} | {
        "doc": [{"until": ["9999-12-31T00:00:00Z"], "opens": "09:30:00"}],
        "tags": [COLUMNS["uuid"][:1]],
    }


WRONG = {
    "range.csv": ('id,title,stock\n1,"a\nb",1\n\n2,c,70000\n', "line 5", "field=stock"),
    "date.csv": ("id,day\n1,01/02/2024\n", "line 2", "with the year first"),
    "shortened.csv": (f"id,vector\n1,{np.zeros(1536)}\n", "line 2", "field vector: NumPy has printed ..."),
    "type.jsonl": ('{"id": 1}\r\n\r\n{"id": 2, "stock": "x"}\r\n', "line 3", "field stock"),
    "element.jsonl": ('{"id": 1}\n{"id": 2, "vector": [1, null]}', "line 2", "field vector"),
    "long.json": (json.dumps([{"id": 1}, {"id": 2, "title": "x" * 21}], indent=1), "line 5", "field title"),
    "no-key.jsonl": ('{"id": 1}\n{"stock": 1}\n{"id": 3}\n', "line 2", "field id"),
    "uneven.jsonl": ('{"id": 1, "parts": {"page": [1], "text": []}}', "line 1", "text: it has 0 elements"),
}


@pytest.mark.parametrize("file", WRONG)
def test_an_error_names_file_line_and_column(imports, file):
    content, line, cause = WRONG[file]
    reason = imports.run("books", saved(imports, file, content))
    assert f"{file}, {line}" in reason and cause in reason
    assert reason.count("line ") == 1
