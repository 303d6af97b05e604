"""Check a record's fields against their annotations, because a history file may have been edited."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from enum import StrEnum
from functools import cache
from types import NoneType, UnionType
from typing import Any, get_args, get_origin, get_type_hints

from .words import cut

_Test = Callable[[Any], bool]

_NAMES = {int: "an integer", float: "a number", str: "a string", bool: "true or false", NoneType: "null"}


def check_fields(kind: type, fields: Iterable[tuple[str, object]]) -> None:
    """Raise :class:`TypeError` unless each pair of a name and a value is valid for the class ``kind``."""
    tests = _tests(kind)
    for name, value in fields:
        if name not in tests:
            raise TypeError(f'{kind.__name__} has no field "{name}"')
        if not tests[name](value):
            expected = _describe(get_type_hints(kind)[name])
            raise TypeError(
                f'the field "{name}" of {kind.__name__} must be {expected}, not {cut(repr(value), 40)}'
            )


@cache
def _tests(kind: type) -> dict[str, _Test]:
    return {name: _test_for(hint) for name, hint in get_type_hints(kind).items()}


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
    if issubclass(hint, StrEnum):
        return lambda value: value in list(hint)
    if hint is float:
        return lambda value: isinstance(value, int) or (isinstance(value, float) and not math.isnan(value))
    return lambda value: isinstance(value, hint)


def _describe(hint: Any) -> str:
    if get_origin(hint) is UnionType:
        return " or ".join(map(_describe, get_args(hint)))
    if get_origin(hint) is tuple:
        return f"[{', '.join(map(_describe, get_args(hint)))}]"
    return "…" if hint is ... else _NAMES.get(hint, hint.__name__)
