"""Hands the results of a benchmark or a drill to `benches/manual`, which writes them into the manual."""

from __future__ import annotations

import json
import os

#: The variable that names the file for the figures.
FILE_VARIABLE = "BENCH_FIGURES"


def record(name: str, value: float) -> None:
    """Appends a figure as a line of JSON, if the caller has named a file for that."""
    if path := os.environ.get(FILE_VARIABLE):
        with open(path, "a") as file:
            print(json.dumps([name, float(value)]), file=file)
