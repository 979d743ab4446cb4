"""Looks at the files of a running server, and fills its disk."""

import contextlib
import os
from pathlib import Path

from archive_files import decompressed
from segment_files import compressed_content


def files_in(folder: Path) -> list[Path]:
    """Unlike `rglob`, this passes over a folder that the server removes meanwhile."""
    return [Path(parent, name) for parent, _, names in os.walk(folder) for name in names]


def files_matching(folder: Path, pattern: str) -> list[Path]:
    """The files whose paths end with this pattern."""
    return [path for path in files_in(folder) if path.match(pattern)]


def readable(content: bytes) -> bytes:
    """What somebody without a key can read in a file, also after decompressing it."""
    return decompressed(content) + compressed_content(content)


def files_with(folder: Path, marker: bytes) -> list[Path]:
    """The files that contain these bytes, compressed or not."""
    found = []
    for path in files_in(folder):
        with contextlib.suppress(FileNotFoundError):
            found += [path] * (marker in readable(path.read_bytes()))
    return found


def objects_with(folder: Path, marker: bytes) -> list[Path]:
    """Like `files_with`, without the files of puts that have not finished, whose names end with `#` and a number."""
    return [path for path in files_with(folder, marker) if "#" not in path.name]


def bytes_in(folder: Path) -> int:
    """The size of all files."""
    total = 0
    for path in files_in(folder):
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_size
    return total


def fill(file: Path, free: float = 0) -> None:
    """Write a file until no more than this part of its disk is free. A server may write beside it."""
    with file.open("wb", buffering=0) as f, contextlib.suppress(OSError):
        while (disk := os.statvfs(file)).f_bavail > disk.f_blocks * free:
            f.write(b"\0" * (256 << 10))
