"""Reads the Arrow files of segments as docs/formats/segment-files.md describes them, without the server's code."""

import base64
from pathlib import Path

import pyarrow as pa
import zstandard

CODEC = b"holdfast.compression"


def codecs(path: Path) -> dict[str, str]:
    """The codec of each compressed column of a file."""
    fields = pa.ipc.open_file(path.read_bytes()).schema
    return {it.name: it.metadata[CODEC].decode() for it in fields if CODEC in (it.metadata or {})}


def compressed_content(content: bytes) -> bytes:
    """The dictionaries and the compressed texts of a file. Nothing for other and unfinished files."""
    if not content.startswith(b"ARROW1") or not content.endswith(b"ARROW1") or CODEC not in content:
        return b""
    table = pa.ipc.open_file(content).read_all()
    found = []
    for field, column in zip(table.schema, table.columns, strict=True):
        if (field.metadata or {}).get(CODEC) == b"zstd":
            dictionary = base64.b64decode(field.metadata[b"holdfast.dictionary"])
            codec = zstandard.ZstdDecompressor(zstandard.ZstdCompressionDict(dictionary))
            found += [dictionary, *(codec.decompress(frame) for frame in column.to_pylist() if frame)]
    return b"\n".join(found)
