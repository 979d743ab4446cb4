"""The passages of a retrieval application, and the calls that it makes."""

from __future__ import annotations

import abc
import dataclasses
import hashlib
import uuid
from collections.abc import Callable
from typing import Any, Literal

import numpy as np

PASSAGES_PER_FILE = 20
USERS = 200
HITS = 10


def uuid_of(number: int) -> str:
    """An id that is sorted as a random one is."""
    return str(uuid.UUID(bytes=hashlib.shake_128(str(number).encode()).digest(16)))


def text_of(key: int) -> str:
    """About 500 bytes. The text begins with the row's number, by which answers are checked."""
    return f"{key} {hashlib.shake_128(str(key).encode()).hexdigest(250)}"


def metadata_of(key: int) -> dict[str, Any]:
    """What a loader of files stores with a passage."""
    file = key // PASSAGES_PER_FILE
    return {
        "file_id": uuid_of(file),
        "source": f"/uploads/report-{file}.pdf",
        "page": key % PASSAGES_PER_FILE,
        "user": f"user-{file % USERS}",
        "day": file * 7_919 % 1_000,
    }


@dataclasses.dataclass(frozen=True)
class Condition:
    """A condition on one key of the metadata."""

    key: str
    operator: Literal["==", "!=", ">=", "in"]
    value: Any

    def passing(self, values: np.ndarray) -> np.ndarray:
        """Which of these values of the key pass."""
        if self.operator == ">=":
            return values >= self.value
        return np.isin(values, self.value, invert=self.operator == "!=")


@dataclasses.dataclass(frozen=True)
class Case:
    """A kind of call."""

    call: Literal["search", "fetch", "count", "delete"]
    #: The condition of the n-th call. It changes with each call, so that no cached result helps.
    condition: Callable[[int], Condition | None]


def cases(rows: int) -> dict[str, Case]:
    """All cases. The last one changes the rows."""

    def file(n: int) -> str:
        return uuid_of(n % (rows // PASSAGES_PER_FILE))

    def one_file(n: int) -> Condition:
        return Condition("file_id", "==", file(n))

    return {
        "search": Case("search", lambda _: None),
        "search one user": Case("search", lambda n: Condition("user", "==", f"user-{n % USERS}")),
        "search all other users": Case("search", lambda n: Condition("user", "!=", f"user-{n % USERS}")),
        "search recent days": Case("search", lambda n: Condition("day", ">=", 850 + n % 100)),
        "search one file": Case("search", one_file),
        "search ten files": Case("search", lambda n: Condition("file_id", "in", [file(n + 37 * i) for i in range(10)])),
        "fetch a file": Case("fetch", one_file),
        "count a file": Case("count", one_file),
        "delete a file": Case("delete", one_file),
    }


class Store(abc.ABC):
    """The calls of the application. Reads get texts and metadata from the engine, and return the texts."""

    #: The values of `ef` among which the cheapest is chosen.
    efforts: tuple[int, ...]

    @abc.abstractmethod
    def nearest(self, vector: np.ndarray, condition: Condition | None) -> list[str]: ...

    @abc.abstractmethod
    def fetch(self, condition: Condition) -> list[str]: ...

    @abc.abstractmethod
    def count(self, condition: Condition) -> int: ...

    @abc.abstractmethod
    def delete(self, condition: Condition) -> None: ...
