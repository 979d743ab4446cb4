"""A model hub with one embedding model, which only looks up a vector for each word."""

import functools
import json
import threading
from contextlib import contextmanager
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import numpy as np
import pytest

MODEL = "tests/words"
#: In the place of a status: the connection breaks in the middle of the answer.
BROKEN = 0
WORDS = {"[UNK]": [0, 0, 1], "cat": [3, 0, 0], "kitten": [3, 1, 0], "car": [0, 4, 0]}


def message(*fields) -> bytes:
    """A protobuf message of field numbers with small integers or short bytes."""
    encoded = b""
    for number, value in fields:
        is_number = isinstance(value, int)
        size = value if is_number else len(value)
        encoded += bytes([number << 3 | (0 if is_number else 2), size & 127 | 128, size >> 7])
        encoded += b"" if is_number else value
    return encoded


def write_model(folder, words=WORDS, has_weights_apart=False):
    (folder / "onnx").mkdir(parents=True, exist_ok=True)
    weights = np.float32([*words.values()]).tobytes()
    content = [(9, weights)]
    if has_weights_apart:
        (folder / "onnx/model.onnx_data").write_bytes(weights)
        place = {b"location": b"model.onnx_data", b"offset": b"0", b"length": b"%d" % len(weights)}
        content = [*((13, message((1, key), (2, value))) for key, value in place.items()), (14, 1)]
    table = message((1, len(words)), (1, 3), (2, 1), (8, b"table"), *content)
    node = message((1, b"table"), (1, b"input_ids"), (2, b"states"), (4, b"Gather"))
    graph = message((1, node), (5, table), (11, message((1, b"input_ids"))), (12, message((1, b"states"))))
    (folder / "onnx/model.onnx").write_bytes(message((1, 8), (7, graph), (8, message((2, 13)))))
    model = {
        "type": "WordPiece",
        "unk_token": "[UNK]",
        "continuing_subword_prefix": "##",
        "max_input_chars_per_word": 100,
        "vocab": {word: n for n, word in enumerate(words)},
    }
    tokenizer = {"version": "1.0", "added_tokens": [], "pre_tokenizer": {"type": "BertPreTokenizer"}, "model": model}
    (folder / "tokenizer.json").write_text(json.dumps(tokenizer))


class Hub(SimpleHTTPRequestHandler):
    def do_GET(self):
        self.server.asked.append(self.path)
        self.server.answers.wait(120)
        self.server.tokens.add(self.headers["Authorization"])
        if not self.server.refusals:
            super().do_GET()
        elif (status := self.server.refusals.pop()) == BROKEN:
            self.send_response(200)
            self.send_header("Content-Length", "100")
            self.end_headers()
            self.wfile.write(b"the start")
        else:
            self.send_error(status)

    def end_headers(self):
        if self.server.commit:
            self.send_header("X-Repo-Commit", self.server.commit)
        super().end_headers()


@contextmanager
def serve_hub(folder):
    with ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(Hub, directory=folder / "hub")) as hub:
        hub.asked, hub.tokens = [], set()
        # The statuses of the next answers, and the commit that all answers name.
        hub.refusals, hub.commit = [], None
        hub.answers = threading.Event()
        hub.answers.set()
        hub.folder = folder / "hub" / MODEL / "resolve/main"
        hub.env = {
            "HOLDFAST_MODELS__HUB_URL": f"http://127.0.0.1:{hub.server_port}",
            "HOLDFAST_MODELS__LOCAL": f'["{MODEL}"]',
        }
        write_model(hub.folder)
        threading.Thread(target=hub.serve_forever, daemon=True).start()
        yield hub
        hub.shutdown()


@pytest.fixture
def hub(tmp_path):
    with serve_hub(tmp_path) as hub:
        yield hub
