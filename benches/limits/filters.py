"""What many kinds of filters, orders and aggregates cost, on fields that have no index."""

from __future__ import annotations

import collections
import hashlib
import re
import statistics
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
from container import Container
from figures import record
from growth import AMPLE, LIMIT, NAME, RECALL_MIN, flush, vectors_of
from pymilvus import DataType, MilvusClient
from setup import Finding, Setup, case, target

#: Each call of a filter has a new constant, so that no cache helps. The first round builds what the filter needs.
ROUNDS, CALLS = 5, 40
#: The number of calls at the end whose hits are compared with the exact ones.
CHECKED = 10
USERS, GROUPS, PASSAGE_WORDS, FILE_PASSAGES = 200, 500, 50, 20

Row = dict[str, Any]
#: Returns the filter of a numbered call, and the same condition in Python.
Kind = Callable[[int], tuple[str, Callable[[Row], object]]]

SUMMARIES: dict[str, dict[str, Any]] = {
    "the ten highest prices": {"order_by_fields": ["price:desc"], "limit": 10},
    "those of one user": {"filter": 'user == "u7"', "order_by_fields": ["price:desc"], "limit": 10},
    "ten rows by a field with three values": {"order_by_fields": ["language"], "limit": 10},
    "the number of rows of each user": {"group_by_fields": ["user"], "output_fields": ["user", "count(*)"]},
    "the mean price of each language": {"group_by_fields": ["language"], "output_fields": ["language", "avg(price)"]},
}


def _uuid(key: int) -> str:
    return hashlib.sha256(str(key).encode()).hexdigest()[:32]


def repeated_vectors(setup: Setup, rows: int) -> tuple[np.ndarray, np.ndarray]:
    """Rows and queries. Where --data has too few rows, they are repeated with noise."""
    base, queries = vectors_of(setup, rows, 384, real=True)
    vectors = np.resize(base, (rows, base.shape[1]))
    repeated = vectors[len(base) :]
    repeated += 0.02 * np.random.default_rng(3).standard_normal(repeated.shape, dtype=np.float32)
    repeated /= np.linalg.norm(repeated, axis=1, keepdims=True)
    return vectors, queries


def _rows(count: int, words: list[str]) -> list[Row]:
    rng = np.random.default_rng(5)
    vocabulary = np.array(words, dtype=object)
    users = rng.integers(USERS, size=count // FILE_PASSAGES + 1)
    return [
        {
            "id": key,
            "uuid": _uuid(key),
            "user": f"u{users[key // FILE_PASSAGES]}",
            "path": f"files/u{users[key // FILE_PASSAGES]}/{key // FILE_PASSAGES}.pdf",
            "language": ("de", "en", "fr")[key % 3],
            "price": int(rng.integers(100_000)) / 100,
            "pages": 1 + key % 97,
            "groups": rng.integers(GROUPS, size=1 + key % 8).tolist(),
            "text": " ".join(rng.choice(vocabulary, PASSAGE_WORDS)),
        }
        for key in range(count)
    ]


def _kinds(words: list[str]) -> dict[str, Kind]:
    by_frequency = [word for word, _ in collections.Counter(words).most_common() if len(word) >= 5 and word.islower()]
    frequent, rare = by_frequency, by_frequency[500:]

    def listed(call: int) -> tuple[str, Callable[[Row], object]]:
        uuids = {_uuid(50 * call + at) for at in range(50)}
        return f"uuid in {sorted(uuids)}", lambda row: row["uuid"] in uuids

    return {
        "one of 50 texts": listed,
        "either of two conditions": lambda n: (
            f'user == "u{n}" or price < {n}',
            lambda row: row["user"] == f"u{n}" or row["price"] < n,
        ),
        "a list has one of 20 values": lambda n: (
            f"array_contains_any(groups, {list(range(n, n + 20))})",
            lambda row: any(n <= group < n + 20 for group in row["groups"]),
        ),
        "a product": lambda n: (f"price * 1.2 < {n + 20} / 4.0", lambda row: row["price"] * 1.2 < (n + 20) / 4),
        "two operations": lambda n: (f"(price + 1) * 2 < {n + 20}", lambda row: (row["price"] + 1) * 2 < n + 20),
        "two fields": lambda n: (f"price * pages < {n + 500}", lambda row: row["price"] * row["pages"] < n + 500),
        "a remainder": lambda n: (f"id % 200 == {n}", lambda row: row["id"] % 200 == n),
        "the end of a path": lambda n: (f'path like "%/{n}.pdf"', lambda row: row["path"].endswith(f"/{n}.pdf")),
        "a regular expression on a path": lambda n: (f'path =~ "/u{n}/[0-9]+"', lambda row: row["user"] == f"u{n}"),
        "a rare word in a passage": lambda n: (f'text like "%{rare[n]}%"', lambda row: rare[n] in row["text"]),
        "the same, ignoring case": lambda n: (f'text =~ "(?i){rare[n]}"', lambda row: rare[n] in row["text"].lower()),
        "a frequent word": lambda n: (f'text like "%{frequent[n]}%"', lambda row: frequent[n] in row["text"]),
    }


def _create(client: MilvusClient, dim: int, is_declared: bool) -> None:
    if not is_declared:
        client.create_collection(NAME, dim, vector_field_name="v")
        return
    schema = client.create_schema()
    schema.add_field("id", DataType.INT64, is_primary=True)
    schema.add_field("v", DataType.FLOAT_VECTOR, dim=dim)
    for field in ("uuid", "user", "path", "language", "text"):
        schema.add_field(field, DataType.VARCHAR, max_length=65_535)
    schema.add_field("price", DataType.DOUBLE)
    schema.add_field("pages", DataType.INT64)
    schema.add_field("groups", DataType.ARRAY, element_type=DataType.INT64, max_capacity=8)
    index = client.prepare_index_params()
    index.add_index("v", index_type="AUTOINDEX", metric_type="COSINE")
    client.create_collection(NAME, schema=schema, index_params=index)


def _measure(
    container: Container, client: MilvusClient, queries: np.ndarray, kind: Kind, **options: str
) -> tuple[float, list[float], list[list[int]]]:
    """Returns the CPU time over that of plain searches, the CPU seconds of each round, and each call's hits."""
    ratios, seconds, hits = [], [], []
    for first in range(0, ROUNDS * CALLS, CALLS):
        calls = range(first, first + CALLS)
        began = container.cpu_seconds()
        for call in calls:
            client.search(NAME, [queries[call]], limit=LIMIT)
        between = container.cpu_seconds()
        hits += [client.search(NAME, [queries[call]], kind(call)[0], LIMIT, **options)[0].ids for call in calls]
        seconds.append(container.cpu_seconds() - between)
        ratios.append(seconds[-1] / (between - began))
    return statistics.median(ratios[1:]), seconds, hits


def _words() -> list[str]:
    """The words of the manual. Their letters are as frequent as in other English texts."""
    pages = sorted((Path(__file__).resolve().parents[2] / "docs").rglob("*.md"))
    return [word for page in pages for word in re.findall(r"[A-Za-z]+", page.read_text())]


def _load(container: Container, rows: list[Row], vectors: np.ndarray, is_declared: bool) -> MilvusClient:
    client = MilvusClient(container.uri)
    _create(client, vectors.shape[1], is_declared)
    for first in range(0, len(rows), 1_000):
        client.insert(NAME, [row | {"v": vectors[row["id"]]} for row in rows[first : first + 1_000]])
    flush(container, client)
    return client


@case
def filter_kinds(setup: Setup) -> Iterator[Finding]:
    """A search of 200,000 rows with patterns, arithmetic and lists in its filter, over one without a filter"""
    vectors, queries = repeated_vectors(setup, setup.rows or setup.size(20_000, 200_000))
    words = _words()
    rows = _rows(len(vectors), words)
    for fields in ("dynamic", "declared"):
        with setup.container(AMPLE) as container:
            client = _load(container, rows, vectors, fields == "declared")
            recalls = []
            for name, kind in _kinds(words).items():
                ratio, seconds, hits = _measure(container, client, queries, kind)
                found, passed = 0, 0
                for call in range(len(hits) - CHECKED, len(hits)):
                    keys = np.array([row["id"] for row in filter(kind(call)[1], rows)])
                    best = keys[np.argsort(vectors[keys] @ queries[call])[-LIMIT:]]
                    found += len(set(hits[call]) & set(best.tolist()))
                    passed += len(keys)
                recalls.append(found / (CHECKED * LIMIT))
                share, ms = passed / CHECKED / len(rows), statistics.median(seconds[1:]) / CALLS * 1e3
                record(f"{fields}: {name}", ratio)
                record(f"share: {name}", share)
                details = f"{share:.2%} pass; {ms:.2f} ms, after {seconds[0]:.2f} s for the first {CALLS} calls"
                yield target(f"{fields}: {name} ({details})", ratio, 2, "times")
            ratio, _, hits = _measure(container, client, queries, lambda _: ("", bool), group_by_field="language")
            yield target(f"{fields}: no filter, grouped by a field with {len(hits[-1])} values", ratio, 2, "times")
            lowest = min(recalls)
            yield Finding(f"{fields}: lowest recall", f"{lowest:.2f}", f"at least {RECALL_MIN}", lowest >= RECALL_MIN)


@case
def orders_and_groups(setup: Setup) -> Iterator[Finding]:
    """The CPU time of queries that sort or group 200,000 rows by fields without an index"""
    vectors = repeated_vectors(setup, setup.rows or setup.size(20_000, 200_000))[0]
    rows = _rows(len(vectors), _words())
    for fields in ("dynamic", "declared"):
        with setup.container(AMPLE) as container:
            client = _load(container, rows, vectors, fields == "declared")
            for name, query in SUMMARIES.items():
                seconds = []
                for _ in range(ROUNDS):
                    began = container.cpu_seconds()
                    for _ in range(CALLS):
                        client.query(NAME, **({"output_fields": ["id"]} | query))
                    seconds.append(container.cpu_seconds() - began)
                ms = statistics.median(seconds[1:]) / CALLS * 1e3
                yield Finding(f"{fields}: {name} ({seconds[0]:.2f} s for the first {CALLS} calls)", f"{ms:.2f} ms")
