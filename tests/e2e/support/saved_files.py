"""Writes a file into the folder from which a server imports."""

import itertools

import pyarrow as pa
import pyarrow.parquet as pq

NUMBERS = itertools.count()


def saved(imports, name, content):
    """A new file. `content` is its text, its bytes, a table for Parquet, or a function that writes it."""
    path = imports.folder / f"{next(NUMBERS)}-{name}"
    if callable(content):
        content(path)
    elif isinstance(content, pa.Table):
        pq.write_table(content, path)
    else:
        path.write_bytes(content.encode() if isinstance(content, str) else content)
    return path
