"""Reads the files of the archive as docs/formats/archive.md describes them, without the server's code."""

import io
import struct

import pyarrow as pa

COMPRESSED = b"HFAR\x03\0\0\0"
BLOCK_BYTES = 256 << 10


def decompressed(content: bytes) -> bytes:
    """The payload of a compressed file of the archive. Other and unfinished files are returned as they are."""
    if not content.startswith(COMPRESSED) or int.from_bytes(content[8:16], "little") != len(content) - 20:
        return content
    rest = io.BytesIO(content[20:])
    _records, size = struct.unpack("<II", rest.read(8))
    return b"".join(_block(rest, min(BLOCK_BYTES, size - start)) for start in range(0, size, BLOCK_BYTES))


def _block(rest: io.BytesIO, size: int) -> bytes:
    planes = rest.read(1)[0]
    block = bytearray(size - size % planes)
    for plane in range(planes):
        frame = rest.read(int.from_bytes(rest.read(4), "little"))
        block[plane::planes] = pa.decompress(frame, size // planes, "zstd", asbytes=True)
    return bytes(block) + rest.read(size % planes)
