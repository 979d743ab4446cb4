"""A file on a disk that can't read part of it.

A thread of the test serves the file through the kernel's FUSE. While the disk is bad, reading one block of the file
fails with an I/O error. This needs root and /dev/fuse.
"""

from __future__ import annotations

import ctypes
import errno
import os
import struct
import threading
from pathlib import Path

import pytest

BLOCK = 4096
#: Request types of the kernel, from linux/fuse.h.
FORGET, GETATTR, OPEN, READ, STATFS, RELEASE, INIT, INTERRUPT, BATCH_FORGET = 2, 3, 14, 15, 17, 18, 26, 36, 42
UNANSWERED = (FORGET, INTERRUPT, BATCH_FORGET)
INVALIDATE = 2
ROOT, MNT_DETACH = 1, 2


class BadDisk:
    """Serves an existing file. `is_bad` says whether reading its middle block fails."""

    def __init__(self, path: Path):
        if os.geteuid() != 0 or not os.access("/dev/fuse", os.R_OK | os.W_OK):
            pytest.skip("simulating a bad disk needs root and /dev/fuse")
        self.path, self.content = path, path.read_bytes()
        #: Where the bad block starts.
        self.at = len(self.content) // 2 // BLOCK * BLOCK
        self.is_bad = False
        self._libc = ctypes.CDLL(None, use_errno=True)
        self._device = os.open("/dev/fuse", os.O_RDWR)
        options = f"fd={self._device},rootmode=100000,user_id=0,group_id=0,allow_other".encode()
        if self._libc.mount(b"bad-disk", os.fsencode(path), b"fuse", 0, options) != 0:
            os.close(self._device)
            pytest.skip(f"FUSE cannot be mounted here: {os.strerror(ctypes.get_errno())}")
        threading.Thread(target=self._serve, daemon=True).start()
        # Returns once the handshake is over. Before that, the kernel refuses the notice that `fail` sends.
        os.statvfs(path)

    def __enter__(self) -> BadDisk:
        return self

    def __exit__(self, *_) -> None:
        self._libc.umount2(os.fsencode(self.path), MNT_DETACH)

    def fail(self, is_bad: bool = True) -> None:
        """Starts or ends the failure. The kernel drops its cached pages of the file, as it does when memory is short."""
        self.is_bad = is_bad
        whole = struct.pack("<Qqq", ROOT, 0, 0)
        os.write(self._device, struct.pack("<IiQ", 16 + len(whole), INVALIDATE, 0) + whole)

    def _serve(self) -> None:
        while True:
            try:
                request = os.read(self._device, 1 << 20)
            except OSError as ended:
                if ended.errno in (errno.EINTR, errno.ENOENT):
                    continue
                os.close(self._device)
                return
            _, kind, number = struct.unpack_from("<IIQ", request)
            if kind in UNANSWERED:
                continue
            try:
                error, body = 0, self._answer(kind, request[40:])
            except OSError as refused:
                error, body = -refused.errno, b""
            os.write(self._device, struct.pack("<IiQ", 16 + len(body), error, number) + body)

    def _answer(self, kind: int, body: bytes) -> bytes:
        size = len(self.content)
        if kind == INIT:
            return struct.pack("<IIIIHHIIHH", 7, 31, BLOCK, 0, 16, 12, BLOCK, 1, 0, 0).ljust(64, b"\0")
        if kind == GETATTR:
            times = [0] * 6
            attributes = [ROOT, size, size // 512 + 1, *times, 0o100644, 1, 0, 0, 0, BLOCK, 0]
            return struct.pack("<QII", 0, 0, 0) + struct.pack("<6Q10I", *attributes)
        if kind == OPEN:
            return bytes(16)
        if kind == READ:
            _, start, length = struct.unpack_from("<QQI", body)
            if self.is_bad and start < self.at + BLOCK and self.at < start + length:
                raise OSError(errno.EIO, "a bad block")
            return self.content[start : start + length]
        if kind == STATFS:
            return bytes(80)
        if kind == RELEASE:
            return b""
        raise OSError(errno.ENOSYS, "not known")
