"""A mock model server for the tests of outages."""

from __future__ import annotations

import json
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Models(ThreadingHTTPServer):
    """A model server that speaks the protocol of Text Embeddings Inference."""

    request_queue_size = 128

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            self.server.asked.append(self.path)
            if not self.server.answers.is_set():
                # The connection is closed without an answer.
                self.server.answers.wait()
                return
            if self.path == "/rerank":
                answer = [{"index": i, "score": 0.5} for i in range(len(request["texts"]))]
            else:
                answer = [[1.0] * self.server.dim for _ in request["inputs"]]
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(answer).encode())

        def log_message(self, *_):
            pass

    def __init__(self, dim=2):
        super().__init__(("127.0.0.1", 0), self.Handler)
        self.dim, self.asked, self.answers = dim, [], threading.Event()
        self.answers.set()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def env(self, timeout: str) -> dict[str, str]:
        url = f"http://127.0.0.1:{self.server_port}"
        settings = {"TEI_URL": url, "TEI_EMBEDDING_URL": url, "TIMEOUT": timeout}
        return {f"HOLDFAST_MODELS__{key}": value for key, value in settings.items()}

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    @contextmanager
    def silent(self):
        self.answers.clear()
        try:
            yield
        finally:
            self.answers.set()
