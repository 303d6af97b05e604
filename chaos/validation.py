"""Check each field of a history file for ``rusd chaos check``, because the file may have been edited."""

import math
from collections.abc import Callable, Iterable
from functools import cache
from types import NoneType, UnionType
from typing import Any, get_args, get_origin, get_type_hints

import attrs

from rusd.base.words import cut

from .history import FAILED, OK, UNKNOWN, Call, FormatError, Operation, Trouble, from_line, is_ignored
from .model import Compare, Put, Range, Request

_Test = Callable[[Any], bool]

_NAMES = {
    int: "an integer",
    float: "a number",
    str: "a string",
    bool: "true or false",
    NoneType: "null",
    Request: "a request, such as Put",
    ...: "…",
}

_MAY_BE_NULL = {
    (Put, "lease"),
    (Range, "serializable"),
    (Trouble, "etcd_bug"),
}
"""A user's scenario can pass None for these fields, which works like their default."""


def validate(lines: Iterable[str]) -> None:
    """Raise :class:`FormatError` for the first invalid line, with its number and the name of the field."""
    for number, line in enumerate(lines, 1):
        try:
            if not is_ignored(line):
                _check(from_line(line))
        except FormatError as error:
            raise FormatError(f"line {number}: {error}") from error


def _check(value: Any) -> None:
    kind: type = type(value)
    if kind is tuple:
        for item in value:
            _check(item)
    elif fields := _fields(kind):
        for name, expected, accepts in fields:
            content = getattr(value, name)
            if content is not None or (kind, name) not in _MAY_BE_NULL:
                _require(accepts(content), value, name, expected)
                _check(content)
        _check_meaning(value)


def _check_meaning(one: object) -> None:
    if isinstance(one, Operation | Call):
        _require_one_of(one, "outcome", (OK, FAILED, UNKNOWN))
    if isinstance(one, Operation):
        is_ok = one.outcome == OK
        is_later = not is_ok if one.returned is None else one.returned >= one.invoked
        _require(is_later, one, "returned", 'a time after "invoked"')
        _require(one.answer is not None or not is_ok, one, "answer", f"an Answer if the outcome is {OK}")
    if isinstance(one, Compare):
        _require_one_of(one, "target", ("value", "version", "create", "mod", "lease"))
        _require_one_of(one, "relation", ("=", "!=", "<", ">"))
        kind = str if one.target == "value" else int
        _require(isinstance(one.operand, kind), one, "operand", _NAMES[kind])


def _require_one_of(owner: object, name: str, choices: tuple[str, ...]) -> None:
    _require(getattr(owner, name) in choices, owner, name, " or ".join(choices))


def _require(holds: bool, owner: object, name: str, expected: str) -> None:
    if not holds:
        found = cut(repr(getattr(owner, name)), 40)
        raise FormatError(f'the field "{name}" of {type(owner).__name__} must be {expected}, not {found}')


@cache
def _fields(kind: type) -> list[tuple[str, str, _Test]]:
    """Return the name of each field of an attrs class, with a description and a test of its type."""
    hints = get_type_hints(kind) if attrs.has(kind) else {}
    return [(name, _describe(hint), _test_for(hint)) for name, hint in hints.items()]


def _test_for(hint: Any) -> _Test:
    tests = [_test_for(part) for part in get_args(hint) if part is not ...]
    if get_origin(hint) is UnionType:
        return lambda value: any(accepts(value) for accepts in tests)
    if ... in get_args(hint):
        return lambda value: isinstance(value, tuple) and all(map(tests[0], value))
    if get_origin(hint) is tuple:
        return lambda value: (
            isinstance(value, tuple)
            and len(value) == len(tests)
            and all(accepts(item) for accepts, item in zip(tests, value, strict=True))
        )
    if hint is float:
        return lambda value: type(value) is int or (type(value) is float and math.isfinite(value))
    if hint is bool:
        return lambda value: value in (0, 1)
    return lambda value: type(value) is hint


def _describe(hint: Any) -> str:
    if hint in _NAMES:
        return _NAMES[hint]
    parts = map(_describe, get_args(hint))
    if get_origin(hint) is UnionType:
        return " or ".join(parts)
    return f"[{', '.join(parts)}]" if get_origin(hint) is tuple else str(hint.__name__)
