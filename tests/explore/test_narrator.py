"""A trace shows a program's keys, values and messages unchanged, even if they contain the trace's words."""

import json

import pytest

from etcdpb import kv_pb2, rpc_pb2
from rusd.explore.findings.narrator import narrate
from rusd.explore.findings.trace import shortened
from rusd.explore.history import Incident, Printed
from rusd.rpc.grpc import Code, StatusError
from tests.explore.histories import HistoryBuilder

TIMEOUT = StatusError(Code.UNAVAILABLE, "etcdserver: request timed out")
LONG = "x" * 60
SHORT = f"{LONG[:47]}…"


def read(builder, key, value, **named):
    response = rpc_pb2.RangeResponse(kvs=[kv_pb2.KeyValue(key=key.encode(), value=value.encode())])
    builder.call("a", "KV/Range", rpc_pb2.RangeRequest(key=key.encode()), response, **named)
    return narrate(builder.history)[-1]


@pytest.mark.parametrize("text", ["ready, but told to wait", 'a = "b', "a = {", "a… (7 bytes)", "a → b; c"])
@pytest.mark.parametrize(
    ("named", "outcome"),
    [
        ({}, "{}, revision 1"),
        ({"error": TIMEOUT}, '{}, applied at revision 1, but a was told "request timed out"'),
        ({"error": TIMEOUT, "is_late": True}, "arrives only now: {}, applied at revision 1"),
    ],
)
def test_keys_and_values_are_not_reworded(text, named, outcome):
    line, quoted = read(HistoryBuilder(), text, text, **named), json.dumps(text, ensure_ascii=False)
    assert (line.text, line.outcome) == (f"get {quoted}", outcome.format(f"{quoted} = {quoted}"))


def test_only_values_are_truncated():
    builder, key = HistoryBuilder(), f"k = {LONG}"
    put = builder.put("a", key, f"{LONG},rest", fault="lost")
    builder.add(Incident, "a", "is killed", before=put.entry)
    builder.end("a", "failed", summary=key)
    assert [line.text for line in narrate(builder.history)] == [
        f'put "{key}" = {SHORT}',
        f'is killed before put "{key}" = {SHORT}',
        f"gives up: {key}",
    ]


def test_a_lease_id_is_not_replaced_inside_a_longer_number():
    builder, lease = HistoryBuilder(), 10**10
    builder.grant("a", lease)
    assert read(builder, f"lock/{lease:x}", f"{lease}0").outcome == f"lock/L1 = {lease}0, revision 1"


@pytest.mark.parametrize("word", ["watch", "revision"])
@pytest.mark.parametrize(
    "add",
    [
        lambda builder, text: read(builder, "k", text),
        lambda builder, text: builder.put("a", "k", text),
        lambda builder, text: builder.add(Printed, "a", [text]),
    ],
    ids=["get", "put", "print"],
)
def test_lines_with_different_data_are_not_called_the_same(word, add):
    builder = HistoryBuilder()
    for number in range(5):
        add(builder, f"{word} {number}")
    assert len(shortened(narrate(builder.history))) == 5


def test_a_loop_is_folded_although_its_revisions_and_watch_ids_change():
    builder = HistoryBuilder()
    request = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"other"))
    for number in range(5):
        builder.put("a", "k")
        builder.call("a", "Watch/Watch", request, rpc_pb2.WatchResponse(watch_id=number))
    assert shortened(narrate(builder.history))[2].text == "… the same 2 lines 4 more times"
