"""Writes the same three rows with each data tool and its default options. `test_tool_files.py` imports the files.

pip install pandas polars duckdb geopandas datasets pyspark     # Spark needs Java
python tests/files/write.py [TOOL...]
"""

import shutil
import sys
import tempfile
import uuid
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path

FOLDER = Path(__file__).parent
COLUMNS = {
    "id": [1, 2, 2**53 + 1],
    "vector": [[0.5, 2.0], [-3.0, 0.25], [1.0, 0.0]],
    "title": ['Zoë\'s "a", b', None, "00123"],
    "stock": [5, None, 1500],
    "price": [Decimal("9.50"), None, Decimal("0.25")],
    "sold": [True, None, False],
    "seen": [datetime(2025, 5, 1, 10, 0, 0, 250_000, UTC), None, datetime(9999, 12, 31, tzinfo=UTC)],
    "day": [date(2025, 5, 1), None, date(1950, 1, 31)],
    "tags": [["a", "it's, b"], None, []],
    "doc": [{"n": 1, "on": True}, None, {"n": 2, "on": False}],
    "parts": [[{"page": 1, "text": "a"}, {"page": 2, "text": "b"}], None, []],
}
#: What polars and Spark can't write as CSV.
NESTED = ["vector", "tags", "doc", "parts"]
PLACES = ["POINT (13.4 52.5)", None, "POLYGON ((0 0, 4 0, 4 4, 0 0))"]
UUIDS = [uuid.UUID("123e4567-e89b-12d3-a456-426614174000"), None, uuid.UUID(int=1)]


def pandas():
    import pandas as pd

    frame = pd.DataFrame(COLUMNS).astype({"day": "datetime64[s]"})
    frame.to_parquet(FOLDER / "pandas.parquet")
    frame.to_csv(FOLDER / "pandas.csv")
    # A frame that was read from Parquet has NumPy arrays in place of lists.
    pd.read_parquet(FOLDER / "pandas.parquet").to_csv(FOLDER / "pandas-arrays.csv")
    # `to_json` fails at the year 9999.
    frame = frame[:2]
    frame.to_json(FOLDER / "pandas.json")
    frame.to_json(FOLDER / "pandas.jsonl", orient="records", lines=True)
    frame.to_json(FOLDER / "pandas-iso.jsonl", orient="records", lines=True, date_format="iso")


def polars():
    import polars as pl

    frame = pl.DataFrame(COLUMNS)
    frame.write_parquet(FOLDER / "polars.parquet")
    frame.drop(NESTED).write_csv(FOLDER / "polars.csv")
    frame.write_json(FOLDER / "polars.json")
    frame.write_ndjson(FOLDER / "polars.jsonl")


def duckdb():
    import duckdb as db
    import pyarrow as pa

    db.register("books", pa.table(COLUMNS | {"geometry": PLACES, "uuid": [one and str(one) for one in UUIDS]}))
    rows = "select * replace (geometry::geometry as geometry, uuid::uuid as uuid) from books"
    for form in ("parquet", "csv", "json"):
        db.sql(f"copy ({rows}) to '{FOLDER}/duckdb.{form}'")


def geopandas():
    import geopandas as gpd

    columns = {name: COLUMNS[name] for name in ("id", "title", "stock")}
    frame = gpd.GeoDataFrame(columns, geometry=gpd.GeoSeries.from_wkt(PLACES), crs=4326)
    frame.to_file(FOLDER / "geopandas.geojson")
    frame.to_crs(3857).to_file(FOLDER / "geopandas-mercator.geojson")
    (FOLDER / "geopandas.json").write_text(frame.to_json())
    frame.to_parquet(FOLDER / "geopandas.parquet")
    frame.to_crs(3857).to_parquet(FOLDER / "geopandas-mercator.parquet")
    frame.to_csv(FOLDER / "geopandas.csv")


def datasets():
    from datasets import Dataset

    rows = Dataset.from_dict(COLUMNS)
    rows.to_parquet(FOLDER / "datasets.parquet")
    rows.to_csv(FOLDER / "datasets.csv")
    rows.take(2).to_json(FOLDER / "datasets.jsonl")


def spark():
    import pyarrow as pa
    from pyspark.ml.functions import array_to_vector
    from pyspark.sql import SparkSession

    local = {"spark.ui.enabled": "false", "spark.driver.host": "127.0.0.1", "spark.driver.bindAddress": "127.0.0.1"}
    frame = SparkSession.builder.master("local[1]").config(map=local).getOrCreate().createDataFrame(pa.table(COLUMNS))
    for name, writer in {
        "spark.parquet": frame.write,
        "spark-ml.parquet": frame.select("id", array_to_vector("vector").alias("vector")).write,
        "spark.json": frame.write,
        "spark.csv": frame.drop(*NESTED).write,
        "spark-header.csv": frame.drop(*NESTED).write.option("header", True),
    }.items():
        with tempfile.TemporaryDirectory() as folder:
            writer.save(f"{folder}/rows", format=name.split(".")[1])
            [part] = Path(folder).glob("rows/part-*")
            shutil.copy(part, FOLDER / name)


if __name__ == "__main__":
    for tool in (pandas, polars, duckdb, geopandas, datasets, spark):
        if tool.__name__ in sys.argv or len(sys.argv) == 1:
            tool()
