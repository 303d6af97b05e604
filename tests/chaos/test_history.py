"""A history survives being written and read; a damaged file is distinguished from a truncated one."""

import io
import json

import attrs
import pytest
from hypothesis import given, settings

from chaos.history import (
    Effect,
    Fault,
    FormatError,
    History,
    Recorder,
    Status,
    Trouble,
    WatchEnd,
    from_line,
    read,
    to_line,
)
from chaos.long_history import load
from chaos.model import Compact, Event, Grant, KeyValue, Lock, Put, shortened
from chaos.validation import validate
from tests.chaos.histories import ModelServer, model_servers


@settings(max_examples=15)
@given(model_servers())
def test_what_is_written_can_be_read(model: ModelServer) -> None:
    model.do(Grant(1, 5), ttl=5)
    model.do(Lock("lock", 1))
    model.do(Compact(1), happens=False, outcome="failed")
    records = [
        *model.history().records,
        Status(0, 1.0, -1, 2, 3, 4),
        WatchEnd("w", 1, 2.0, "gone", 7),
        Trouble(3.0, "odd \n text ☃", fatal=True),
        Fault("script", 1.0, 2.0, "MEMBER=1: no outage", 1, effect=Effect.MISSED, has_returned=False),
    ]
    assert read(to_line(record) for record in records) == History(records)
    validate(map(to_line, records))


@pytest.mark.parametrize(
    ("detail", "effect"),
    [
        ("kill -9 n0", Effect.HAPPENED),
        ("cut off", Effect.CUT_OFF),
        ("nothing happened: 0 compactions", Effect.MISSED),
        ("not possible on this system: io_uring", Effect.IMPOSSIBLE),
    ],
)
def test_a_fault_from_an_earlier_release_gets_its_effect_from_its_text(detail: str, effect: Effect) -> None:
    line = f'{{"record":"Fault","name":"x","begun":1,"ended":2,"detail":"{detail}","number":1}}'
    assert from_line(line) == Fault("x", 1, 2, detail, 1, effect=effect, has_returned=True)


@pytest.mark.parametrize(("error", "was_sent"), [("not sent: no connection", False), ("NOT_FOUND", True)])
def test_an_operation_from_an_earlier_release_gets_was_sent_from_its_text(error: str, was_sent: bool):
    operation = attrs.evolve(ModelServer().do(Compact(1), happens=False, outcome="failed"), error=error)
    old = to_line(operation).replace(',"was_sent":true', "")
    assert from_line(old) == attrs.evolve(operation, was_sent=was_sent)


def test_a_recorder_writes_each_record_at_once() -> None:
    file = io.StringIO()
    recorder = Recorder(lambda: 1.0, file)
    recorder.add(Trouble(1.0, "one"))
    assert file.getvalue().count("\n") == 1
    recorder.add(Trouble(1.0, "two"))
    assert read(file.getvalue().splitlines(keepends=True)) == recorder.history
    assert [recorder.next_id(), recorder.next_id()] == [1, 2]


def test_a_last_line_that_was_cut_off_is_left_out() -> None:
    lines = [to_line(Trouble(1.0, "one")), to_line(Trouble(2.0, "two"))[:-5]]
    assert len(read(lines).records) == 1


@pytest.mark.parametrize(
    "line", ["nonsense\n", "[1]\n", '{"record":"Nothing"}\n', '{"record":"Trouble","at":1}\n', '"x"\n']
)
def test_any_other_bad_line_is_rejected_with_its_line_number(line: str) -> None:
    with pytest.raises(FormatError, match="line 2"):
        read([to_line(Trouble(1.0, "one")), line])
    with pytest.raises(FormatError):
        from_line(line)


def test_events_keep_their_previous_values() -> None:
    event = Event("PUT", KeyValue("k", "v", 2, 3, 2, 9), KeyValue("k", "u", 2, 2, 1))
    model = ModelServer()
    model.log.append((1.0, (event,)))
    model.revision = 3
    copy = read(to_line(record) for record in model.history().records)
    assert copy == model.history()


def test_shortened_values_stay_distinguishable() -> None:
    assert shortened("short") == "short"
    one, other = shortened("x" * 9000), shortened("x" * 8999 + "y")
    assert one != other
    assert len(one) < 100


@pytest.mark.parametrize("piece_bytes", [200, 1_000_000])
@pytest.mark.parametrize(
    "edit",
    [
        lambda text: text + "\n",
        lambda text: text + " ",
        lambda text: "\n" + text.replace("\n", "\n \n"),
        lambda text: text.replace("\n", "\r\n") + "\r\n",
        lambda text: "\N{BYTE ORDER MARK}" + text,
        str.rstrip,
    ],
)
def test_a_history_is_the_same_after_an_editor_has_saved_it(edit, piece_bytes, tmp_path) -> None:
    model = ModelServer()
    for number in range(20):
        model.do(Put("k", str(number)))
    history, file = model.history(), tmp_path / "history.jsonl"
    file.write_bytes(edit("".join(map(to_line, history.records))).encode())
    loaded = load(file, piece_bytes)
    assert all(loaded.of(type(one)) == history.of(type(one)) for one in history.records)


@pytest.mark.parametrize(
    ("field", "value", "message"),
    [
        ("invoked", "soon", "\"invoked\" of Operation must be a number, not 'soon'"),
        ("invoked", float("nan"), '"invoked" of Operation must be a number'),
        ("id", 1.5, '"id" of Operation must be an integer'),
        ("error", None, '"error" of Operation must be a string'),
        ("returned", [], '"returned" of Operation must be a number or null'),
        ("returned", -1, '"returned" of Operation must be a time after'),
        ("outcome", "fine", '"outcome" of Operation must be ok or failed or unknown'),
        ("answer", None, '"answer" of Operation must be an Answer'),
        ("answer", {"Answer": [1, True, ["x"]]}, '"results" of Answer'),
        ("request", {"Put": ["k", 5]}, '"value" of Put must be a string'),
        ("request", {"Put": []}, '"request" has an unknown or incomplete'),
        ("request", {"Put": {"key": "k", "value": "v"}}, '"request" has an unknown or incomplete'),
        ("request", {"Put": "kv"}, '"request" has an unknown or incomplete'),
        ("request", {"Get": ["k"]}, '"request" has an unknown'),
        ("request", "get", '"request" of Operation must be a request'),
        ("request", {"Txn": [[{"Compare": ["k", "value", "==", "v"]}]]}, '"relation" of Compare'),
        ("request", {"Txn": [[{"Compare": ["k", "create", ">", "v"]}]]}, '"operand" of Compare'),
        ("invoked", True, '"invoked" of Operation must be a number'),
        ("colour", 1, "colour"),
    ],
)
def test_a_wrong_field_is_named_with_its_line(field, value, message) -> None:
    content = json.loads(to_line(ModelServer().do(Put("k", "v"))))
    with pytest.raises(FormatError, match=f"line 2: .*{message}"):
        validate(["\n", json.dumps(content | {field: value}) + "\n"])
