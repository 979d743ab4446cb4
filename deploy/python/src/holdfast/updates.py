"""Updates rows by key or by filter, through a client of pymilvus.

The client gives the connection, the login and the retries. It lacks the message of the call, so that is encoded here.
"""

from __future__ import annotations

import json
import uuid
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from pymilvus import MilvusClient

PATH = "/milvus.proto.milvus.MilvusService/Update"
# The property that asks for the id with which an update is undone, and the key of that id in the answer.
UNDO_IDS = "holdfast.delete_ids"
# The field `changed_cnt` of a MutationResult.
CHANGED_COUNT = 1001
# The values of FieldChange.Operation.
SET, INCREMENT, APPEND, REMOVE, UNSET = range(5)


@dataclass(frozen=True)
class Updated:
    """How many rows an update has changed. ``holdfast restore rows --undo-update`` takes ``undo_id``."""

    rows: int
    undo_id: str | None


def update(
    client: MilvusClient,
    collection: str,
    *,
    ids: int | str | Iterable[int] | Iterable[str] | None = None,
    filter: str = "",
    filter_params: Mapping[str, Any] | None = None,
    set: Mapping[str, Any] | None = None,
    increment: Mapping[str, float] | None = None,
    append: Mapping[str, Any] | None = None,
    remove: Mapping[str, Any] | None = None,
    unset: str | Iterable[str] = (),
    partition: str = "",
    namespace: str | None = None,
    dry_run: bool = False,
    timeout: float | None = None,
) -> Updated:
    """Change some fields of the rows that have one of the keys in ``ids``, that pass ``filter``, or both.

    ``append`` and ``remove`` have a list of elements for each array. ``unset`` removes dynamic keys, and makes fields
    null. No row is created, and a request that the client repeats counts once.
    """
    from pymilvus.client.prepare import Prepare
    from pymilvus.decorators import retry_on_rpc_failure
    from pymilvus.grpc_gen import common_pb2

    changes = [(name, UNSET, "") for name in ([unset] if isinstance(unset, str) else unset)]
    for operation, values in ((SET, set), (INCREMENT, increment), (APPEND, append), (REMOVE, remove)):
        changes += [(name, operation, _json(name, value)) for name, value in (values or {}).items()]
    templates = Prepare.prepare_expression_template(dict(filter_params or {}))
    request = _message(
        (1, common_pb2.MsgBase(properties={UNDO_IDS: "true"}).SerializeToString()),
        (3, collection),
        (4, partition),
        (5, None if ids is None else _keys(ids)),
        (1001, filter),
        *((1002, _message((1, name), (2, value.SerializeToString()))) for name, value in templates.items()),
        (1003, namespace),
        *((1004, _message((1, name), (2, operation), (3, value))) for name, operation, value in changes),
        (1005, dry_run),
    )
    send = retry_on_rpc_failure()(_send)
    # All retries have the same key, so an increment counts once.
    key = uuid.uuid4().hex
    context = client._generate_call_context()
    updated: Updated = send(client._get_connection(), collection, request, key, timeout=timeout, context=context)
    return updated


def _send(handler: Any, collection: str, request: bytes, key: str, *, timeout: float | None, context: Any) -> Updated:
    from google.protobuf.unknown_fields import UnknownFieldSet
    from pymilvus.client import ts_utils
    from pymilvus.client.utils import check_status
    from pymilvus.grpc_gen import milvus_pb2

    call = handler._final_channel.unary_unary(PATH, response_deserializer=milvus_pb2.MutationResult.FromString)
    answer = call(request, timeout=timeout, metadata=[*context.to_grpc_metadata(), ("idempotency-key", key)])
    check_status(answer.status)
    # The client's reads with the consistency level Session wait for this timestamp.
    ts_utils.update_collection_ts(collection, answer.timestamp, handler.server_address, context.get_db_name())
    rows = sum(field.data for field in UnknownFieldSet(answer) if field.field_number == CHANGED_COUNT)
    return Updated(rows, answer.status.extra_info.get(UNDO_IDS) or None)


def _keys(ids: Any) -> bytes:
    from pymilvus.grpc_gen import schema_pb2

    keys = list(ids) if isinstance(ids, Iterable) and not isinstance(ids, str) else [ids]
    if keys and isinstance(keys[0], str):
        return bytes(schema_pb2.IDs(str_id={"data": keys}).SerializeToString())
    return bytes(schema_pb2.IDs(int_id={"data": keys}).SerializeToString())


def _json(field: str, value: Any) -> str:
    def plain(value: Any) -> Any:
        if isinstance(value, datetime):
            return value.isoformat()
        # The arrays and the numbers of NumPy.
        if hasattr(value, "tolist"):
            return value.tolist()
        raise TypeError(f"a {type(value).__name__} can't be sent: pass a number, text, a list or a dictionary")

    try:
        return json.dumps(value, allow_nan=False, default=plain, ensure_ascii=False)
    except (TypeError, ValueError) as error:
        raise ValueError(f"field {field}: {error}") from error


def _message(*fields: tuple[int, bytes | str | int | None]) -> bytes:
    """Encode the fields of a protobuf message, each after its number. Those that are None are left out."""
    encoded = bytearray()
    for number, value in fields:
        if isinstance(value, int):
            encoded += _varint(number << 3) + _varint(value)
        elif value is not None:
            data = value.encode() if isinstance(value, str) else value
            encoded += _varint(number << 3 | 2) + _varint(len(data)) + data
    return bytes(encoded)


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + _varint(number >> 7)
