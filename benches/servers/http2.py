"""Just enough HTTP/2 to send gRPC requests that are encoded already, one at a time.

grpcio needs about as much CPU time for a call as Holdfast needs to answer it, so it cannot saturate a server
that shares its machine.
"""

from __future__ import annotations

import socket
import struct

# RFC 9113.
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
WINDOW, WINDOW_MAX, FRAME_MAX = 65_535, 2**31 - 1, 16_384
#: A frame's length and type, flags, and stream.
HEAD = struct.Struct(">IBI")


def message(body: bytes) -> bytes:
    """A request with gRPC's prefix."""
    if len(body) + 5 > FRAME_MAX:
        raise ValueError(f"a request of {len(body)} bytes does not fit into one frame")
    return struct.pack(">BI", 0, len(body)) + body


class Connection:
    """A connection for one method, whose answers are shorter than 64 KiB."""

    def __init__(self, port: int, method: str):
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=60)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        headers = {":method": "POST", ":scheme": "http", ":path": method, ":authority": f"127.0.0.1:{port}"}
        headers |= {"content-type": "application/grpc", "te": "trailers"}
        # The first request adds them to HPACK's table, whose newest entry is 62. Later ones refer to that.
        self._headers = b"".join(b"\x40" + _string(name) + _string(value) for name, value in headers.items())
        self._indexed = bytes(0x80 | 62 + age for age in reversed(range(len(headers))))
        self._stream, self._window = -1, WINDOW
        self._unread = self._answer = b""
        room = _frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", WINDOW_MAX - WINDOW))
        self._socket.sendall(PREFACE + _frame(SETTINGS, 0, 0, b"") + room)

    def fileno(self) -> int:
        return self._socket.fileno()

    def close(self) -> None:
        self._socket.close()

    def send(self, request: bytes) -> None:
        """Sends what `message` has made."""
        while self._window < len(request):
            self.receive()
        self._window -= len(request)
        self._stream += 2
        head = _frame(HEADERS, END_HEADERS, self._stream, self._headers)
        self._socket.sendall(head + _frame(DATA, END_STREAM, self._stream, request))
        self._headers = self._indexed

    def receive(self) -> bytes | None:
        """Reads what has arrived. Returns the answer if that completes it."""
        arrived = self._socket.recv(65_536)
        if not arrived:
            raise ConnectionError("the server has closed the connection")
        data, at, answer = self._unread + arrived, 0, None
        while len(data) - at >= HEAD.size:
            word, flags, stream = HEAD.unpack_from(data, at)
            kind, end = word & 0xFF, at + HEAD.size + (word >> 8)
            if end > len(data):
                break
            payload, at = data[at + HEAD.size : end], end
            if kind == DATA:
                self._answer += payload
            elif kind == HEADERS and flags & END_STREAM:
                if not self._answer:
                    raise ConnectionError("the call ended with a gRPC error")
                answer, self._answer = self._answer[5:], b""
            elif kind == WINDOW_UPDATE and stream == 0:
                self._window += int.from_bytes(payload)
            elif kind in (SETTINGS, PING) and not flags & ACK:
                self._socket.sendall(_frame(kind, ACK, 0, payload if kind == PING else b""))
            elif kind == GOAWAY or (kind == RST_STREAM and any(payload)):
                raise ConnectionError(f"the server has ended the call: frame type {kind}, {payload!r}")
        self._unread = data[at:]
        return answer


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload


def _string(text: str) -> bytes:
    """HPACK's form of up to 126 bytes."""
    return bytes([len(text)]) + text.encode()
