"""Serves a folder as an S3 bucket that delays each request: python folder_bucket.py FOLDER PORT SECONDS

A cold search sends hundreds of requests at once. The S3 servers of the tests would need more CPU time for them
than the delay, and would take it from Holdfast. This one knows only the calls that a running server makes, and checks
no signature.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import sys
import time
from email.utils import formatdate
from pathlib import Path
from urllib.parse import parse_qs, unquote, urlsplit
from xml.sax.saxutils import escape, unescape

#: The status, further headers, and the body.
Answer = tuple[int, dict[str, object], bytes]


def error(status: int, code: str) -> Answer:
    """A refusal."""
    return status, {}, f"<Error><Code>{code}</Code></Error>".encode()


def version(stat: os.stat_result) -> dict[str, object]:
    """The headers that say which version of an object this is."""
    return {"ETag": f'"{stat.st_mtime_ns}"', "Last-Modified": formatdate(stat.st_mtime, usegmt=True)}


class Bucket:
    """The objects are the files below `folder`."""

    def __init__(self, folder: Path, delay: float):
        self.folder, self.delay = folder.resolve(), delay

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answers the requests of one connection."""
        with contextlib.closing(writer), contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
            while True:
                first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
                method, target, _ = first.split()
                headers = {name.lower(): value.strip() for name, value in (line.split(":", 1) for line in lines)}
                body = await reader.readexactly(int(headers.get("content-length", 0)))
                await asyncio.sleep(self.delay)
                status, more, content = self.answer(method, target, headers, body)
                fields = "".join(f"{k}: {v}\r\n" for k, v in ({"Content-Length": len(content)} | more).items())
                writer.write(f"HTTP/1.1 {status} -\r\n{fields}\r\n".encode() + (b"" if method == "HEAD" else content))
                await writer.drain()

    def file(self, key: str) -> Path:
        """The file of an object."""
        if key.startswith("/") or ".." in key.split("/"):
            raise ValueError(f"{key} is not below the folder")
        return self.folder / key

    def answer(self, method: str, target: str, headers: dict[str, str], body: bytes) -> Answer:
        """Carries out a request."""
        url = urlsplit(target)
        query = {name: values[0] for name, values in parse_qs(url.query, keep_blank_values=True).items()}
        path = self.file(unquote(url.path)[1:].partition("/")[2])
        if "list-type" in query:
            return 200, {}, self.listing(query).encode()
        if "delete" in query:
            keys = re.findall(r"<Key>(.*?)</Key>", body.decode())
            for key in keys:
                self.file(unescape(key)).unlink(missing_ok=True)
            deleted = "".join(f"<Deleted><Key>{key}</Key></Deleted>" for key in keys)
            return 200, {}, f"<DeleteResult>{deleted}</DeleteResult>".encode()
        if "lifecycle" in query:
            return error(404, "NoSuchLifecycleConfiguration")
        if query:
            return error(400, "NotImplemented")
        if method == "PUT":
            return self.put(path, headers, body)
        if method == "DELETE":
            path.unlink(missing_ok=True)
            return 204, {}, b""
        return self.get(method, path, headers) if path.is_file() else error(404, "NoSuchKey")

    def put(self, path: Path, headers: dict[str, str], body: bytes) -> Answer:
        """Writes an object, if the request's conditions hold."""
        tag = version(path.stat())["ETag"] if path.is_file() else None
        if (tag and "if-none-match" in headers) or headers.get("if-match", tag) != tag:
            return error(412, "PreconditionFailed")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(body)
        return 200, version(path.stat()), b""

    def get(self, method: str, path: Path, headers: dict[str, str]) -> Answer:
        """Reads an object or a range of it."""
        stat = path.stat()
        if method == "HEAD":
            return 200, version(stat) | {"Content-Length": stat.st_size}, b""
        if not (asked := re.fullmatch(r"bytes=(\d+)-(\d*)", headers.get("range", ""))):
            return 200, version(stat), path.read_bytes()
        first, last = int(asked[1]), min(int(asked[2] or stat.st_size), stat.st_size - 1)
        with path.open("rb", buffering=0) as file:
            content = os.pread(file.fileno(), last + 1 - first, first)
        return 206, version(stat) | {"Content-Range": f"bytes {first}-{last}/{stat.st_size}"}, content

    def listing(self, query: dict[str, str]) -> str:
        """All objects with a prefix, in one page."""
        prefix, after = query.get("prefix", ""), query.get("start-after", "")
        files = (path for path in self.file(prefix.rpartition("/")[0]).rglob("*") if path.is_file())
        keys = sorted(str(path.relative_to(self.folder)) for path in files)
        objects, folders = [], set()
        for key in (key for key in keys if key.startswith(prefix) and key > after):
            if "delimiter" in query and "/" in key[len(prefix) :]:
                folders.add(key[: key.index("/", len(prefix)) + 1])
                continue
            stat = self.file(key).stat()
            written = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(stat.st_mtime))
            fields = f"<Key>{escape(key)}</Key><Size>{stat.st_size}</Size><LastModified>{written}</LastModified>"
            objects.append(f"<Contents>{fields}</Contents>")
        objects += [f"<CommonPrefixes><Prefix>{escape(name)}</Prefix></CommonPrefixes>" for name in sorted(folders)]
        return f"<ListBucketResult>{''.join(objects)}</ListBucketResult>"


async def main(folder: str, port: str, delay: str) -> None:
    """Serves on the loopback address until the process is ended."""
    bucket = Bucket(Path(folder), float(delay))
    server = await asyncio.start_server(bucket.serve, "127.0.0.1", int(port), backlog=1_024)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
