"""Connections for calls that pymilvus would not make."""

from __future__ import annotations

import base64
from pathlib import Path
from urllib.parse import urlsplit

import grpc
from pymilvus.client.interceptor import header_adder_interceptor


def authorization(uri: str) -> str:
    """The login of an address as clients send it; empty if it has none."""
    parts = urlsplit(uri)
    return base64.b64encode(f"{parts.username}:{parts.password}".encode()).decode() if parts.username else ""


def open_channel(uri: str, ca: Path | None = None, **options: int) -> grpc.Channel:
    """Connects with TLS and logs in, if the address says so. `ca` has the certificates to trust, otherwise those
    that gRPC trusts by default.
    """
    parts = urlsplit(uri)
    address, arguments = f"{parts.hostname}:{parts.port}", [(f"grpc.{name}", value) for name, value in options.items()]
    if parts.scheme == "https":
        trusted = grpc.ssl_channel_credentials(ca and ca.read_bytes())
        channel = grpc.secure_channel(address, trusted, arguments)
    else:
        channel = grpc.insecure_channel(address, arguments)
    if not parts.username:
        return channel
    return grpc.intercept_channel(channel, header_adder_interceptor(["authorization"], [authorization(uri)]))
