"""Inserts and upserts arrays and data frames through a client of pymilvus.

The client gives the connection, the login and the retries. The requests are encoded in `encoding`.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

from holdfast import columns, encoding
from holdfast.errors import WriteError

if TYPE_CHECKING:
    from pymilvus import MilvusClient

# A request has at most so many rows, and at most so many bytes unless it has only one row.
REQUEST_ROWS = 4096
REQUEST_BYTES = 16 << 20


def insert(
    client: MilvusClient,
    collection: str,
    data: Any,
    *,
    partition: str = "",
    namespace: str | None = None,
    timeout: float | None = None,
) -> list[Any]:
    """Insert the rows of a data frame, or of a dictionary of columns, and return their keys.

    The rows are sent in order, in as many requests as their size needs. ``timeout`` is for each request, in seconds.
    If one fails, this raises ``WriteError``, which has the keys of the rows that were stored before.
    """
    return _Write(client, collection, partition, namespace, timeout).run("Insert", data)


def upsert(
    client: MilvusClient,
    collection: str,
    data: Any,
    *,
    partial_update: bool = False,
    partition: str = "",
    namespace: str | None = None,
    timeout: float | None = None,
) -> list[Any]:
    """Like ``insert``, for an upsert. With ``partial_update``, the fields that have no column keep their values."""
    return _Write(client, collection, partition, namespace, timeout).run("Upsert", data, partial_update=partial_update)


class _Write:
    """One call of ``insert`` or ``upsert``. It has the connection, login, database and retries of the client."""

    def __init__(
        self, client: MilvusClient, collection: str, partition: str, namespace: str | None, timeout: float | None
    ) -> None:
        self._client, self._handler = client, client._get_connection()
        self._collection, self._partition, self._namespace, self._timeout = collection, partition, namespace, timeout
        context = client._generate_call_context()
        self._schema = self._handler.describe_collection(collection, timeout=timeout, context=context)

    def run(self, call: str, data: Any, **options: bool) -> list[Any]:
        """Send all rows by the gRPC call of this name, and return their keys."""
        from pymilvus.decorators import retry_on_rpc_failure

        send = retry_on_rpc_failure()(_send)
        requests = self._requests(call, columns.by_name(data), options)
        keys: list[Any] = []
        with ThreadPoolExecutor(1) as encoder:
            try:
                request = next(requests, None)
                while request is not None:
                    # The next request is encoded while the server stores this one.
                    following = encoder.submit(next, requests, None)
                    context = self._client._generate_call_context()
                    keys += send(self._handler, call, request, timeout=self._timeout, context=context)
                    request = following.result()
            except Exception as error:
                raise WriteError(keys, str(getattr(error, "message", error))) from error
        return keys

    def _requests(self, call: str, data: dict[str, Any], options: dict[str, bool]) -> Iterator[Any]:
        count = len(next(iter(data.values()), ()))
        first, step = 0, REQUEST_ROWS
        while first < count:
            part = {name: columns.rows_of(column, slice(first, first + step)) for name, column in data.items()}
            request = self._request(call, part, min(step, count - first), options)
            if request.num_rows > 1 and request.ByteSize() > REQUEST_BYTES:
                step = max(1, request.num_rows * REQUEST_BYTES // request.ByteSize() // 2)
                continue
            yield request
            first += request.num_rows

    def _request(self, call: str, data: dict[str, Any], count: int, options: dict[str, bool]) -> Any:
        from pymilvus.grpc_gen import milvus_pb2

        kind = getattr(milvus_pb2, f"{call}Request")
        request = kind(collection_name=self._collection, partition_name=self._partition, num_rows=count, **options)
        encoding.add_columns(request, self._schema, data)
        if self._namespace is not None:
            request.namespace = self._namespace
        return request


def _send(handler: Any, call: str, request: Any, *, timeout: float | None, context: Any) -> list[Any]:
    """Send a request as pymilvus does, and return the keys of its rows."""
    from pymilvus.client import ts_utils
    from pymilvus.client.abstract import MutationResult
    from pymilvus.client.utils import check_status

    answer = getattr(handler._stub, call)(request, timeout=timeout, metadata=context.to_grpc_metadata())
    check_status(answer.status)
    # The client's reads with the consistency level Session wait for this timestamp.
    ts_utils.update_collection_ts(
        request.collection_name, answer.timestamp, handler.server_address, context.get_db_name()
    )
    return list(MutationResult(answer).primary_keys)
