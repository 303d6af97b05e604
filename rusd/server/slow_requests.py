"""Warnings about slow requests: ``--warning-apply-duration`` and ``--warning-unary-request-duration``.

The messages and fields match etcd's.  The overhead is a few clock reads per request, because a request is
formatted only if it is logged.
"""

import json
from collections.abc import Iterator, MutableSequence
from datetime import UTC, datetime
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from etcdpb import rpc_pb2
from rusd.api.services.errors import from_state
from rusd.base.durations import format_seconds
from rusd.rpc.grpc.server_call import SlowCalls, TimedCall
from rusd.store.lease.errors import LeaseNotFoundError
from rusd.store.mvcc.errors import CompactedError
from rusd.store.mvcc.nesting import parse
from rusd.store.mvcc.operations import read_only
from rusd.store.mvcc.requests import RangeRequest, Request, TxnRequest, WideTxn, as_message
from rusd.store.state import RequestKind
lazy from rusd.base.logs import Logger
lazy from rusd.environment import Clock
lazy from rusd.store.state.proposal import AnyRequest

SLOW_APPLY = "apply request took too long"
MAX_CHARACTERS = 4096

_OTHER_NAMES = {RequestKind.COMPACT: "compaction"}
"""etcd's names for the kinds of requests, where they differ from rusd's."""

_SECRETS = frozenset({"password", "hashedPassword", "prefix"})
"""Fields that are left out of the log: passwords, their hashes, and the random part of a token."""


def log_applied(
    log: Logger,
    kind: RequestKind,
    request: AnyRequest,
    error: Exception | None,
    *,
    seconds: float,
    limit: float,
) -> None:
    """Log a request that the state machine rejected, or that took more than ``limit`` seconds."""
    content = f"size:{len(request.encoded)}" if isinstance(request, WideTxn) else summary(as_message(request))
    fields: dict[str, object] = {
        "request": f"{_OTHER_NAMES.get(kind, kind.name.lower())}:{{{content}}}",
        "response": "",  # it is encoded later
    }
    if error is not None:
        fields["error"] = error_text(error)
    took = format_seconds(seconds)
    if seconds > limit:
        log.warn(SLOW_APPLY, took=took, expected_duration=format_seconds(limit), prefix="", **fields)
    if not is_success(error):
        log.warn("failed to apply request", took=took, **fields)


def error_text(error: Exception) -> str:
    """Return the text to log for a request's error."""
    if isinstance(error, LeaseNotFoundError):
        return "lease not found"  # runbooks search for this exact text
    return str(error) or from_state(error).message or type(error).__name__  # most refusals have no text


def is_success(error: Exception | None) -> bool:
    """Return whether etcd counts a request that ended with ``error`` as successful."""
    return error is None or isinstance(error, CompactedError)  # compacting twice is not a failure


def log_slow_calls(log: Logger, clock: Clock, *, limit: float, read_limit: float) -> SlowCalls:
    """Return a reporter that logs unary calls slower than ``limit`` seconds, or all calls at debug level.

    Reads are also checked against ``read_limit``, because they don't go through a
    :class:`~rusd.server.timed_machine.TimedMachine`.
    """

    def report(call: TimedCall, seconds: float, size: int, encoded: bytes) -> None:
        logs_all = log.enabled("debug")
        prefix = _prefix_of_read(call.request) if seconds > read_limit else ""
        if not prefix and not logs_all and seconds <= limit:
            return  # skip formatting, which takes longer than most requests
        request = None
        if isinstance(call.request, Request | Message) and not isinstance(call.request, WideTxn):
            request = as_message(call.request)
        found = None  # decoded only once, because it can be large
        if encoded and isinstance(request, rpc_pb2.RangeRequest):
            found = rpc_pb2.RangeResponse.FromString(encoded)
        content = "" if request is None else summary(request)
        if prefix:
            log.warn(
                SLOW_APPLY,
                took=format_seconds(seconds),
                expected_duration=format_seconds(read_limit),
                prefix=prefix,
                request=content,
                response="" if call.failure else f"{_count_of_range(found)}size:{size}",
                **({"error": call.failure} if call.failure else {}),
            )
        if not logs_all and seconds <= limit:
            return
        # As in etcd, counts are reported only for KV service calls.
        counts = _counts(request, encoded, found)
        request_count, request_size, response_count = counts or (-1, -1, -1)
        start = datetime.fromtimestamp(clock.time() - seconds, UTC)
        fields = {
            "start time": f"{start:%Y-%m-%dT%H:%M:%S.%fZ}",
            "time spent": format_seconds(seconds),
            "remote": call.peer,
            "response type": call.path,
            "request count": request_count,
            "request size": request_size,
            "response count": response_count if encoded or not size else -1,
            "response size": size if counts else -1,
            "request content": content if counts else "",
        }
        (log.debug if logs_all else log.warn)("request stats", **fields)

    slow_calls = SlowCalls(limit, report)

    def follow_level() -> None:
        slow_calls.limit = -1.0 if log.enabled("debug") else min(limit, read_limit)

    follow_level()
    log.on_level_change(follow_level)
    return slow_calls


def _prefix_of_read(request: object) -> str:
    match request:
        case RangeRequest():
            return "read-only range "
        case TxnRequest() if read_only(request):
            return "read-only txn "
    return ""


def _count_of_range(found: rpc_pb2.RangeResponse | None) -> str:
    return "" if found is None else f"range_response_count:{len(found.kvs)} "


def _counts(
    request: object, encoded: bytes, found: rpc_pb2.RangeResponse | None
) -> tuple[int, int, int] | None:
    """Return the request count, request size and response count to log, or None for other request types.

    The request count is 1 for a put, the number of operations in the executed branch for a transaction, and
    otherwise 0.  The size is in bytes, and for a transaction it covers only those operations.  The response
    count is the number of keys that a Range found or a DeleteRange deleted, and otherwise 0.

    ``encoded`` is the encoded response.  For a Range, ``found`` is its decoded form, or None if it is empty.
    """
    match request:
        case rpc_pb2.RangeRequest():
            return 0, request.ByteSize(), 0 if found is None else found.count
        case rpc_pb2.PutRequest():
            return 1, request.ByteSize(), 0
        case rpc_pb2.DeleteRangeRequest():
            return 0, request.ByteSize(), rpc_pb2.DeleteRangeResponse.FromString(encoded).deleted
        case rpc_pb2.TxnRequest():
            succeeded = parse(rpc_pb2.TxnResponse, encoded).succeeded
            operations = request.success if succeeded else request.failure
            return len(operations), sum(operation.ByteSize() for operation in operations), 0
    return None


def summary(message: Message) -> str:
    """Format a request for the log.  Values may be secret, so only their sizes are shown.

    For example, a put of ``v`` to the key ``k`` becomes ``key:"k" value_size:1``.  The text is truncated at
    ``MAX_CHARACTERS``, because a transaction may have thousands of operations.
    """
    text = ""
    for part in _parts(message):
        text += part
        if len(text) > MAX_CHARACTERS:
            return text[:MAX_CHARACTERS] + "..."
    return text


def _parts(message: Message) -> Iterator[str]:
    space = ""
    for field, content in message.ListFields():
        if field.name in _SECRETS:
            continue
        for value in content if isinstance(content, MutableSequence) else (content,):
            if field.name == "value":
                yield f"{space}value_size:{len(value)}"
            elif field.message_type is not None:
                yield f"{space}{field.name}:{{"
                yield from _parts(value)
                yield "}"
            else:
                yield f"{space}{field.name}:{_text(field, value)}"
            space = " "


def _text(field: FieldDescriptor, value: Any) -> str:
    if field.enum_type is not None:
        known = field.enum_type.values_by_number.get(value)
        return str(value) if known is None else known.name
    if isinstance(value, bytes):
        # The rest of a huge key would not be logged, and escaping it could take seconds.  A character has at
        # most four bytes.
        value = value[: 4 * MAX_CHARACTERS].decode(errors="backslashreplace")
    return json.dumps(value, ensure_ascii=False)
