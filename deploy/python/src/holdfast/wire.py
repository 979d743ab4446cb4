"""Converts between the JSON of the administrative API and the types of this package."""

from __future__ import annotations

import dataclasses
from datetime import datetime, timedelta
from typing import Any, TypeVar

from holdfast.results import (
    Backup,
    Change,
    ChangeBatch,
    Differences,
    Event,
    Field,
    History,
    Imported,
    Restored,
    RestoredNamespace,
    RestoredRows,
)

T = TypeVar("T")

EPOCH = datetime.fromisoformat("1970-01-01T00:00:00+00:00")
# A timestamp is Unix milliseconds, followed by a counter of this size.
COUNTER_BITS = 18


def unix_ms(time: datetime) -> int:
    """Refuse a time without a zone, with which a restore could miss its moment by hours."""
    if not isinstance(time, datetime):
        raise TypeError(f"{time!r} is not a datetime: pass one such as datetime.now(UTC) - timedelta(minutes=10)")
    if time.utcoffset() is None:
        raise ValueError(f"{time} has no time zone: add one, or call astimezone() for that of this machine")
    return (time - EPOCH) // timedelta(milliseconds=1)


def moment(at: datetime | str | int) -> str:
    """Write a moment as the server reads it."""
    if isinstance(at, datetime):
        return (EPOCH + timedelta(milliseconds=unix_ms(at))).isoformat().replace("+00:00", "Z")
    return str(at)


def imported(report: dict[str, Any]) -> Imported:
    """Read the last line of an import."""
    changes = _build(Differences, report["changes"]) if "changes" in report else None
    return _build(Imported, report, fields=[_build(Field, field) for field in report["fields"]], changes=changes)


def restored(report: dict[str, Any]) -> Restored:
    """Read the report of a task that makes one collection."""
    (collection,) = report["restored"]
    return _build(Restored, collection, notes=report["notes"])


def restored_rows(report: dict[str, Any]) -> RestoredRows:
    """Read the report of a task that brings rows back."""
    return _build(RestoredRows, report["rows"], notes=report["notes"])


def restored_namespace(report: dict[str, Any]) -> RestoredNamespace:
    """Read the report of the task ``restore_namespace``. A dry run has nothing to undo."""
    undo_at = report["rows"].get("undo_at")
    return _build(RestoredNamespace, report["rows"], notes=report["notes"], undo_at=undo_at and _time(undo_at))


def history(report: dict[str, Any]) -> History:
    """Read the report of the task ``history``."""
    window = report["history"]
    events = [_build(Event, it, **_times(it), delete_id=it["delete_id"] or None) for it in window["events"]]
    return History(_time(window["from"]), _time(window["to"]), events, report["notes"])


def backups(report: dict[str, Any]) -> list[Backup]:
    """Read the report of a task about backups."""

    def rows(backup: dict[str, Any]) -> dict[str, int]:
        return {f"{it['database']}.{it['name']}": it["rows"] for it in backup["collections"]}

    return [_build(Backup, it, **_times(it), rows=rows(it), notes=report["notes"]) for it in report["backups"]]


def change_batch(batch: dict[str, Any]) -> ChangeBatch:
    """Read an answer of the change stream."""
    return ChangeBatch([_build(Change, it, **_times(it)) for it in batch["changes"]], batch["cursor"])


def _build(kind: type[T], answer: dict[str, Any], **converted: Any) -> T:
    """The server leaves out what is absent, and a later release may add keys."""
    values = answer | converted
    return kind(*(values.get(field.name) for field in dataclasses.fields(kind)))  # type: ignore[arg-type]


def _time(timestamp: str) -> datetime:
    return EPOCH + timedelta(milliseconds=int(timestamp) >> COUNTER_BITS)


def _times(answer: dict[str, Any]) -> dict[str, Any]:
    return {"time": _time(answer["timestamp"]), "timestamp": int(answer["timestamp"])}
