"""A client that asks for an answer and does not read it.

gRPC libraries always read. So this speaks just enough HTTP/2 to send one request over a plain socket.
"""

from __future__ import annotations

import socket
import struct

from pymilvus.grpc_gen import milvus_pb2

HEADERS, SETTINGS, WINDOW_UPDATE, DATA = 0x1, 0x4, 0x8, 0x0
END_STREAM, END_HEADERS = 0x1, 0x4
WINDOW_MAX = (1 << 31) - 1


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return struct.pack(">I", len(payload))[1:] + bytes([kind, flags]) + struct.pack(">I", stream) + payload


def _header(name: str, value: str) -> bytes:
    # A literal without indexing and without Huffman coding. All of these are shorter than 127 bytes.
    return b"\0" + bytes([len(name)]) + name.encode() + bytes([len(value)]) + value.encode()


def ask(address: tuple[str, int], method: str, request: bytes) -> socket.socket:
    """Sends a request that allows an answer of any size. The caller keeps the socket and reads nothing."""
    connection = socket.socket()
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
    connection.connect(address)
    headers = {
        ":method": "POST",
        ":scheme": "http",
        ":path": method,
        ":authority": "localhost",
        "content-type": "application/grpc",
        "te": "trailers",
    }
    connection.sendall(
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
        + _frame(SETTINGS, 0, 0, struct.pack(">HI", 0x4, WINDOW_MAX))
        + _frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", WINDOW_MAX - 65_535))
        + _frame(HEADERS, END_HEADERS, 1, b"".join(_header(*h) for h in headers.items()))
        + _frame(DATA, END_STREAM, 1, b"\0" + struct.pack(">I", len(request)) + request)
    )
    return connection


def queries(port: int, collection: str, rows: int, connections: int) -> list[socket.socket]:
    """Connections that have each asked for the field `t` of this many rows."""
    limit = [{"key": "limit", "value": str(rows)}]
    request = milvus_pb2.QueryRequest(
        collection_name=collection, expr="id >= 0", output_fields=["t"], query_params=limit
    )
    method = "/milvus.proto.milvus.MilvusService/Query"
    return [ask(("127.0.0.1", port), method, request.SerializeToString()) for _ in range(connections)]
