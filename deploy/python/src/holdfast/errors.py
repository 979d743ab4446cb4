"""The errors of administrative calls and of writes."""

from __future__ import annotations

from typing import Any


class AdminError(RuntimeError):
    """A call was refused or has failed.

    ``code`` is that of the server, such as ``permission_denied``. It is ``unavailable`` if no connection was made, and
    ``outcome_unknown`` if the call may have taken effect.
    """

    def __init__(self, code: str, message: str) -> None:
        super().__init__(code, message)
        self.code = code
        self.message = message

    def __str__(self) -> str:
        return self.message


class IncompleteError(AdminError):
    """A task has found damage, or has done only a part of its work. ``report`` is the server's whole answer."""

    def __init__(self, report: dict[str, Any]) -> None:
        super().__init__("incomplete", "; ".join(report["damage"]))
        # Pickle calls the constructor with these.
        self.args = (report,)
        self.report = report


class WriteError(RuntimeError):
    """An insert or upsert has stopped. ``keys`` are those of the first rows, which were stored before.

    If the server did not answer, the rows of one further request may be stored too.
    """

    def __init__(self, keys: list[Any], message: str) -> None:
        super().__init__(keys, message)
        self.keys = keys
        self.message = message

    def __str__(self) -> str:
        return f"{self.message} (after {len(self.keys):,} stored rows)" if self.keys else self.message
