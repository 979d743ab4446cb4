"""Stand-ins for Azure Blob Storage and Google Cloud Storage, on the loopback address.

Azurite is Microsoft's own emulator. Google offers none for the XML API, so `Google` mocks the calls that Holdfast makes.
The settings of both send every look-up of a machine's identity to `Google`, so that nothing leaves this machine.
"""

from __future__ import annotations

import base64
import itertools
import json
import os
import re
import socket
import threading
import time
from dataclasses import dataclass, field
from datetime import UTC, datetime
from email.utils import format_datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlsplit

from azure.storage.blob import ContainerClient
from companion import Companion
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from s3 import BUCKET
from server import PROJECT, free_port, wait_until

ACCOUNT = "shelf"
ACCOUNT_KEY = base64.b64encode(b"an account key of the e2e suite").decode()
#: What the identity services give out.
ACCESS_TOKEN = "an-access-token-of-the-e2e-suite"


class Azurite(Companion):
    """An account with one container. All blobs are lost when it stops."""

    def __init__(self, folder: Path):
        super().__init__("Azurite", folder / "azurite.log")
        self.port = free_port()
        self.endpoint = f"http://127.0.0.1:{self.port}/{ACCOUNT}"
        key = {"account_name": ACCOUNT, "account_key": ACCOUNT_KEY}
        #: A client from another project than the one in Holdfast.
        self.client = ContainerClient(self.endpoint, BUCKET, key)

    def start(self) -> Azurite:
        """Starts the server and creates the container."""
        program = PROJECT / "tests/node/node_modules/azurite/dist/src/blob/main.js"
        assert program.exists(), "Azurite is not installed: run scripts/test, or `npm ci` in tests/node"
        command = ["node", str(program), "--blobHost", "127.0.0.1", "--blobPort", str(self.port), "--silent"]
        command += ["--disableTelemetry", "--inMemoryPersistence", "--skipApiVersionCheck"]
        command += ["--blobKeepAliveTimeout", "3600"]
        self.spawn(command, {"PATH": os.environ["PATH"], "AZURITE_ACCOUNTS": f"{ACCOUNT}:{ACCOUNT_KEY}"})

        def listens():
            self.check_running()
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", self.port)) == 0

        wait_until("Azurite listens", listens, timeout=120, interval=0.1)
        self.client.create_container()
        return self

    def env(self) -> dict[str, str]:
        """The settings and credentials for `az://`."""
        return {
            "HOLDFAST_STORE__AZURE__ACCOUNT": ACCOUNT,
            "HOLDFAST_STORE__AZURE__ENDPOINT": self.endpoint,
            "AZURE_STORAGE_KEY": ACCOUNT_KEY,
        }

    def put(self, name: str, content: bytes) -> None:
        """Writes a blob."""
        self.client.upload_blob(name, content)

    def classes(self, prefix: str) -> dict[str, str]:
        """The tier of each blob."""
        return {blob.name: blob.blob_tier for blob in self.client.list_blobs(prefix)}


@dataclass
class Stored:
    """An object of `Google`."""

    content: bytes
    storage_class: str = "STANDARD"
    generation: int = field(default_factory=itertools.count(1).__next__)
    written: datetime = field(default_factory=lambda: datetime.now(UTC))

    def headers(self) -> dict:
        """What describes it in an answer."""
        return {
            "ETag": f'"{self.generation}"',
            "Last-Modified": format_datetime(self.written, usegmt=True),
            "x-goog-generation": self.generation,
            "x-goog-storage-class": self.storage_class,
        }


def error(status: int, code: str) -> tuple:
    return status, f"<Error><Code>{code}</Code><Message>Because.</Message></Error>", {}


class Google:
    """One bucket, and the services from which machines of Google Cloud and Azure get access tokens."""

    def __init__(self, folder: Path):
        #: The lifecycle rules of the bucket.
        self.rules: list[dict] = []
        #: Whether tokens are given out.
        self.has_identity = False
        #: Whether requests for another storage class succeed and do nothing.
        self.ignores_classes = False
        self._objects: dict[str, Stored] = {}
        self._uploads: dict[str, dict[int, bytes]] = {}
        self._lock = threading.Lock()
        self._folder = folder
        self._key = rsa.generate_private_key(65537, 2048)
        form = (serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        account = {"type": "service_account", "private_key_id": "1", "client_email": "holdfast@example.test"}
        self.key_file = folder / "service-account.json"
        self.key_file.write_text(json.dumps(account | {"private_key": self._key.private_bytes(*form).decode()}))
        self._http = ThreadingHTTPServer(("127.0.0.1", free_port()), self._handler())
        self.address = f"127.0.0.1:{self._http.server_port}"
        threading.Thread(target=self._http.serve_forever, daemon=True).start()

    def stop(self) -> None:
        """Stops the server."""
        self._http.shutdown()
        self._http.server_close()

    def env(self) -> dict[str, str]:
        """The settings and credentials for `gs://`, and the addresses of all identity services."""
        return {
            "HOLDFAST_STORE__GCS__ENDPOINT": f"http://{self.address}",
            "GOOGLE_APPLICATION_CREDENTIALS": str(self.key_file),
            "GCE_METADATA_HOST": self.address,
            "GCE_METADATA_IP": self.address,
            "IDENTITY_ENDPOINT": f"http://{self.address}/identity/token",
            "AZURE_AUTHORITY_HOST": f"http://{self.address}/identity",
            # No login of whoever runs the tests is found.
            "HOME": str(self._folder),
        }

    def put(self, name: str, content: bytes) -> None:
        """Writes an object."""
        with self._lock:
            self._objects[name] = Stored(content)

    def classes(self, prefix: str) -> dict[str, str]:
        """The storage class of each object."""
        with self._lock:
            return {name: it.storage_class for name, it in self._objects.items() if name.startswith(prefix)}

    def _handler(google):
        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def answer(self):
                url = urlsplit(self.path)
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                query = dict(parse_qsl(url.query, keep_blank_values=True))
                with google._lock:
                    status, content, headers = google._answer(self.command, url.path, query, self.headers, body)
                content = content.encode() if isinstance(content, str) else content
                self.send_response(status)
                for name, value in (headers | {"Content-Length": len(content)}).items():
                    self.send_header(name, str(value))
                self.end_headers()
                if self.command != "HEAD":
                    self.wfile.write(content)

            do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = answer

            def log_message(self, *_):
                pass

        return Handler

    def _answer(self, method, path, query, headers, body) -> tuple:
        if path.startswith(("/computeMetadata/", "/identity/")):
            token = {"access_token": ACCESS_TOKEN, "expires_in": 3600, "expires_on": str(int(time.time()) + 3600)}
            return (200 if self.has_identity else 400), json.dumps(token), {}
        if not self._accepts(headers.get("Authorization", "").removeprefix("Bearer ")):
            return error(401, "AuthenticationRequired")
        if path == f"/storage/v1/b/{BUCKET}":
            return 200, json.dumps({"lifecycle": {"rule": self.rules}}), {}
        if same := re.fullmatch(rf"/storage/v1/(b/{BUCKET}/o/([^/]+))/rewriteTo/\1", path):
            return self._rewrite(unquote(same[2]), query, json.loads(body))
        bucket, _, name = unquote(path[1:]).partition("/")
        if bucket != BUCKET:
            return error(404, "NoSuchBucket")
        if not name:
            return self._list(query)
        if "uploads" in query or "uploadId" in query:
            return self._upload(method, name, query, body)
        return self._put(name, headers, body) if method == "PUT" else self._object(method, name, headers)

    def _accepts(self, token: str) -> bool:
        signed, _, signature = token.rpartition(".")
        if not signed:
            return token == ACCESS_TOKEN
        try:
            signature = base64.urlsafe_b64decode(signature + "==")
            self._key.public_key().verify(signature, signed.encode(), padding.PKCS1v15(), hashes.SHA256())
        except InvalidSignature:
            return False
        return True

    def _put(self, name, headers, body) -> tuple:
        generation = self._objects[name].generation if name in self._objects else 0
        if int(headers.get("x-goog-if-generation-match", generation)) != generation:
            return error(412, "PreconditionFailed")
        if source := headers.get("x-goog-copy-source"):
            body = self._objects[unquote(source).partition("/")[2]].content
        self._objects[name] = Stored(body)
        return 200, "", self._objects[name].headers()

    def _object(self, method, name, headers) -> tuple:
        if name not in self._objects:
            return error(404, "NoSuchKey")
        if method == "DELETE":
            del self._objects[name]
            return 204, "", {}
        found = self._objects[name]
        if wanted := re.fullmatch(r"bytes=(\d+)-(\d*)", headers.get("Range", "")):
            first, size = int(wanted[1]), len(found.content)
            last = min(int(wanted[2] or size), size - 1)
            where = {"Content-Range": f"bytes {first}-{last}/{size}"}
            return 206, found.content[first : last + 1], found.headers() | where
        return 200, found.content, found.headers()

    def _list(self, query) -> tuple:
        prefix, entries = query.get("prefix", ""), {}
        for name, it in sorted(self._objects.items()):
            if not name.startswith(prefix) or name <= query.get("start-after", ""):
                continue
            if "delimiter" in query and "/" in name[len(prefix) :]:
                folder = name[: name.index("/", len(prefix)) + 1]
                entries[folder] = f"<CommonPrefixes><Prefix>{folder}</Prefix></CommonPrefixes>"
            else:
                about = f"<Size>{len(it.content)}</Size><LastModified>{it.written.isoformat()}</LastModified>"
                entries[name] = f"<Contents><Key>{name}</Key>{about}</Contents>"
        objects_first = sorted(entries.values(), key=lambda entry: entry.startswith("<CommonPrefixes>"))
        return 200, f"<ListBucketResult>{''.join(objects_first)}</ListBucketResult>", {}

    def _upload(self, method, name, query, body) -> tuple:
        if "uploads" in query:
            self._uploads[name] = {}
            return 200, "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>", {}
        if method == "PUT":
            self._uploads[name][int(query["partNumber"])] = body
            return 200, "", {"ETag": '"part"'}
        parts = self._uploads.pop(name)
        if method == "DELETE":
            return 204, "", {}
        self._objects[name] = Stored(b"".join(parts[number] for number in sorted(parts)))
        return 200, "<CompleteMultipartUploadResult><ETag>1</ETag></CompleteMultipartUploadResult>", {}

    def _rewrite(self, name, query, wanted) -> tuple:
        """Takes two requests, as Google does for a large object."""
        if query.get("rewriteToken") != "go+on/=":
            return 200, json.dumps({"done": False, "rewriteToken": "go+on/="}), {}
        if not self.ignores_classes:
            self._objects[name] = Stored(self._objects[name].content, wanted["storageClass"])
        return 200, json.dumps({"done": True}), {}
