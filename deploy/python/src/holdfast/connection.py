"""Requests to the administrative API: address, TLS and login."""

from __future__ import annotations

import base64
import contextlib
import json
import os
import socket
import ssl
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from pathlib import Path
from typing import Any
from urllib.parse import unquote_to_bytes, urlsplit

from holdfast.errors import AdminError

# Seconds for which a read is repeated while the server is busy or restarts, and between two attempts.
RETRY_FOR = 120
RETRY_PAUSE = 0.5
TRANSIENT = {"unavailable", "outcome_unknown", "rate_limited"}


class Connection:
    """The public port of a server. Each request has a socket of its own, so threads can share this."""

    def __init__(
        self,
        uri: str,
        token: str | Callable[[], str] | None,
        ca_file: str | os.PathLike[str] | None,
        cert_file: str | os.PathLike[str] | None,
        key_file: str | os.PathLike[str] | None,
        timeout: float | None,
    ) -> None:
        self._uri, self._url = uri, urlsplit(uri)
        self._token, self._timeout = token, timeout
        if "@" in self._url.netloc:
            raise ValueError("an address cannot contain a login: pass it as token")
        is_web = self._url.scheme in ("http", "https") and self._url.hostname and self._url.path in ("", "/")
        if not is_web and self._url.scheme != "unix":
            raise ValueError("the address must be http://HOST:PORT, https://HOST:PORT or unix:PATH")
        self._files = {"ca-file": ca_file, "cert-file": cert_file, "key-file": key_file}
        self._tls = None
        if self._url.scheme == "https":
            self._tls = ssl.create_default_context(cafile=ca_file)
            if cert_file:
                self._tls.load_cert_chain(cert_file, key_file)
        elif ca_file or cert_file or key_file:
            raise ValueError("certificates need an address with https://")

    def call(self, route: str, request: Mapping[str, Any]) -> Any:
        """Send a request once, and return its answer."""
        body = json.dumps(request).encode()
        with self.post(route, [body], len(body), "application/json") as answer:
            return json.loads(self._receive(answer.read))

    def poll(self, route: str, request: Mapping[str, Any]) -> Any:
        """Like ``call``, for a request that changes nothing and so can be repeated."""
        deadline = time.monotonic() + RETRY_FOR
        while True:
            try:
                return self.call(route, request)
            except AdminError as error:
                if error.code not in TRANSIENT or time.monotonic() > deadline:
                    raise
            time.sleep(RETRY_PAUSE)

    @contextlib.contextmanager
    def post(self, route: str, body: Iterable[bytes], size: int, media_type: str) -> Iterator[HTTPResponse]:
        """Send a body in pieces. The answer has the status 200."""
        headers = {"Content-Type": media_type, "Content-Length": str(size)}
        if token := self._current_token():
            headers["Authorization"] = "Basic " + base64.b64encode(token.encode()).decode()
        with contextlib.closing(self._connect()) as connection:
            try:
                # A server that refuses a long body may close the connection, after it has said why.
                with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
                    connection.request("POST", f"/v2/admin/{route}", body, headers)
                answer = connection.getresponse()
            except (OSError, HTTPException) as error:
                raise self._broken(error) from error
            with answer:
                if answer.status != 200:
                    raise self._refusal(route, answer)
                yield answer

    def lines(self, answer: HTTPResponse) -> Iterator[Any]:
        """Parse the complete lines of an answer in JSON Lines."""
        while (line := self._receive(answer.readline)).endswith(b"\n"):
            yield json.loads(line)

    def flags(self, private: Path) -> list[str]:
        """Return the flags with which the binary connects likewise. A token is written to the ``private`` folder."""
        files = dict(self._files)
        if self._tls and not files["ca-file"]:
            files["ca-file"] = ssl.get_default_verify_paths().cafile
            if not files["ca-file"]:
                raise AdminError("invalid_argument", "this system has no file of CAs: pass ca_file")
        if self._tls and not files["key-file"]:
            files["key-file"] = files["cert-file"]
        if token := self._current_token():
            files["token-file"] = private / "token"
            (private / "token").write_text(token, encoding="utf-8")
        is_socket = self._url.scheme == "unix"
        server = "unix:" + os.fsdecode(unquote_to_bytes(self._url.path)) if is_socket else self._uri
        return [f"--server={server}", *(f"--{flag}={os.fspath(file)}" for flag, file in files.items() if file)]

    def _current_token(self) -> str | None:
        return self._token() if callable(self._token) else self._token

    def _connect(self) -> HTTPConnection:
        host = self._url.netloc or "localhost"
        connection = (
            HTTPSConnection(host, timeout=self._timeout, context=self._tls)
            if self._tls
            else HTTPConnection(host, timeout=self._timeout)
        )
        try:
            if self._url.scheme == "unix":
                connection.sock = socket.socket(socket.AF_UNIX)
                connection.sock.settimeout(self._timeout)
                connection.sock.connect(unquote_to_bytes(self._url.path))
            else:
                connection.connect()
        except OSError as error:
            connection.close()
            raise AdminError("unavailable", f"cannot connect to {self._uri}: {error}") from error
        return connection

    def _receive(self, read: Callable[[], bytes]) -> bytes:
        try:
            return read()
        except (OSError, HTTPException) as error:
            raise self._broken(error) from error

    def _broken(self, error: Exception) -> AdminError:
        return AdminError("outcome_unknown", f"{self._uri} did not answer ({error}): the call may have taken effect")

    def _refusal(self, route: str, answer: HTTPResponse) -> AdminError:
        text = self._receive(answer.read).decode(errors="replace").strip()
        with contextlib.suppress(ValueError, KeyError, TypeError):
            refusal = json.loads(text)
            if isinstance(refusal["code"], str):
                return AdminError("rate_limited" if answer.status == 429 else refusal["code"], refusal["message"])
        # The answer is from a load balancer, or from a server without this route.
        if answer.status == 404:
            text = f"it has no route {route}: check the name, the port and the server's version"
        code = "outcome_unknown" if answer.status >= 500 else "invalid_argument"
        return AdminError(code, f"{self._uri} answers with the status {answer.status}: {text[:500]}")
