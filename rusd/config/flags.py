"""Flag declarations, and parsers for flag values.

Each flag is declared once, as a field of :class:`rusd.config.Config`.  The declaration drives the command
line, the ``ETCD_*`` variables, the YAML file and ``--help``.

Values are parsed by the same rules as in Go's ``flag`` and ``strconv`` packages and etcd's own flag types.
The error messages match too, because users search for them.
"""

import contextlib
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import attrs

from rusd.base.durations import NANOSECONDS_PER_SECOND, format_seconds, parse_duration
from rusd.base.values import frozen
from rusd.config.gates import format_gates, parse_bool, parse_gates
from rusd.config.urls import Url, format_urls, parse_url, parse_urls

# -- kinds of values ----------------------------------------------------------


@frozen
class Kind[T]:
    """The type of a flag's value.

    ``go_type`` is its name in etcd's error messages.  ``read`` parses a string, or raises
    :class:`ValueError`; the caller adds the flag's name to the message.  ``show`` formats a value as a
    string.
    """

    go_type: str
    read: Callable[[str], T]
    show: Callable[[T], str]

    @property
    def is_boolean(self) -> bool:
        """Whether the flag may be given without a value: ``--pre-vote``."""
        return self.go_type == "bool"


PARSE_ERROR = "parse error"
RANGE_ERROR = "value out of range"

_BASES = {"0b": 2, "0o": 8, "0x": 16}
_NUMBER = re.compile(r"(?P<sign>[+-]?)(?P<prefix>0[bBoOxX]?)?(?P<digits>[0-9a-fA-F_]*)")


def parse_integer(text: str) -> int:
    """Parse a Go integer literal: ``250``, ``0xfa``, ``0o372``, ``0372``, ``0b11111010``, ``2_50``."""
    match = _NUMBER.fullmatch(text)
    if match is None:
        raise ValueError(PARSE_ERROR)
    prefix = (match["prefix"] or "").lower()
    digits = match["digits"]
    if prefix == "0" and not digits:
        return 0
    base = 8 if prefix == "0" else _BASES.get(prefix, 10)
    if digits.endswith("_") or "__" in digits or (not prefix and digits.startswith("_")):
        raise ValueError(PARSE_ERROR)
    try:
        number = int(digits.replace("_", ""), base)
    except ValueError:
        raise ValueError(PARSE_ERROR) from None
    return -number if match["sign"] == "-" else number


def _integer(low: int, high: int) -> Callable[[str], int]:
    def read(text: str) -> int:
        if low == 0 and text[:1] in ("+", "-"):  # Go's unsigned types accept no sign at all
            raise ValueError(PARSE_ERROR)
        number = parse_integer(text)
        if not low <= number <= high:
            raise ValueError(RANGE_ERROR)
        return number

    return read


def _uint32(text: str) -> int:
    """Parse a value of etcd's custom uint32 flag type, which uses ``strconv``'s error messages."""
    try:
        return _integer(0, (1 << 32) - 1)(text)
    except ValueError as error:
        why = RANGE_ERROR if str(error) == RANGE_ERROR else "invalid syntax"
        raise ValueError(f'strconv.ParseUint: parsing "{text}": {why}') from None


def _boolean(text: str) -> bool:
    try:
        return parse_bool(text)
    except ValueError:
        raise ValueError(PARSE_ERROR) from None


def _seconds(text: str) -> float:
    try:
        return parse_duration(text) / NANOSECONDS_PER_SECOND
    except ValueError:
        raise ValueError(PARSE_ERROR) from None


def _strings(text: str) -> tuple[str, ...]:
    return tuple(text.split(",")) if text else ()


def _unique_strings(text: str) -> tuple[str, ...]:
    return tuple(dict.fromkeys(_strings(text)))


def _origins(text: str) -> tuple[str, ...]:
    """Parse ``--cors``: a list of URLs, or ``*``.  An empty string also allows any origin."""
    origins = [part if part == "*" else str(parse_url(part)) for part in _unique_strings(text)]
    return tuple(origins) or ("*",)


def _hosts(text: str) -> tuple[str, ...]:
    return _unique_strings(text) or ("*",)


def one_of(*words: str, error: str = "invalid value") -> Kind[str]:
    """Return a flag type that accepts only ``words``.  ``{}`` in ``error`` stands for the invalid value."""

    def read(text: str) -> str:
        if text not in words:
            raise ValueError(f"{error.format(text)} (use one of: {', '.join(words)})")
        return text

    return Kind("string", read, str)


def _show_bool(value: bool) -> str:
    return "true" if value else "false"


STRING: Kind[str] = Kind("string", str, str)
BOOL: Kind[bool] = Kind("bool", _boolean, _show_bool)
INT: Kind[int] = Kind("int", _integer(-(1 << 63), (1 << 63) - 1), str)
INT64: Kind[int] = Kind("int64", _integer(-(1 << 63), (1 << 63) - 1), str)
UINT: Kind[int] = Kind("uint", _integer(0, (1 << 64) - 1), str)
UINT64: Kind[int] = Kind("uint64", _integer(0, (1 << 64) - 1), str)
UINT32: Kind[int] = Kind("uint32", _uint32, str)
DURATION: Kind[float] = Kind("time.Duration", _seconds, format_seconds)
STRINGS: Kind[tuple[str, ...]] = Kind("[]string", _strings, ",".join)
UNIQUE_STRINGS: Kind[tuple[str, ...]] = Kind("[]string", _unique_strings, ",".join)
URLS: Kind[tuple[Url, ...]] = Kind("string", parse_urls, format_urls)
ORIGINS: Kind[tuple[str, ...]] = Kind("string", _origins, ",".join)
HOSTS: Kind[tuple[str, ...]] = Kind("string", _hosts, ",".join)
FEATURE_GATES: Kind[Mapping[str, bool]] = Kind("string", parse_gates, format_gates)


# -- declarations -------------------------------------------------------------


@frozen
class Flag:
    """The declaration of a flag.

    ``about`` is its ``--help`` text, and ``heading`` starts a new section there.  If rusd can't honour the
    flag, ``no_effect`` gives the reason, and the flag is accepted with a warning.  ``deprecated`` is the
    warning that etcd logs when the flag is given.

    If ``zero_is_default`` is true, 0 selects the default.  If ``was_experimental`` is true, the flag can also
    be given as ``--experimental-NAME``.  ``unit`` is the unit of a plain number, such as "milliseconds".
    """

    name: str
    kind: Kind[Any]
    default: Any
    about: str
    no_effect: str = ""
    heading: str = ""
    deprecated: str = ""
    zero_is_default: bool = False
    was_experimental: bool = False
    unit: str = ""

    @property
    def attribute(self) -> str:
        """The name of the field in ``Config``."""
        return self.name.replace("-", "_")

    def advice_on_unit(self, text: str) -> str:
        """Return a hint if ``text`` has a unit but this flag takes a plain number.  Otherwise return ""."""
        if not (self.unit and re.match(r"\d[\d.]* ?[^\d.]", text)):
            return ""
        advice = f"--{self.name} takes a number of {self.unit}, without a unit"
        with contextlib.suppress(KeyError, ValueError):  # the flag or the value is not a duration
            number, rest = divmod(parse_duration(text), _NANOSECONDS[self.unit])
            if not rest:
                advice += f"; {text} is {number}"
        return advice


_NANOSECONDS = {"milliseconds": NANOSECONDS_PER_SECOND // 1000, "seconds": NANOSECONDS_PER_SECOND}

_KEY = "rusd.flag"


def describe(kind: Kind[Any], about: str, **more: Any) -> dict[str, Any]:
    """Return the metadata that declares an ``attrs.field`` as a flag.

    ``more`` is passed to :class:`Flag`.
    """
    return {_KEY: {"kind": kind, "about": about, **more}}


def flag[T](kind: Kind[T], default: T, about: str, **more: Any) -> T:
    """Declare a ``Config`` field as a flag; ``more`` is passed to :class:`Flag`.

    The flag is named after the field, with dashes instead of underscores.
    """
    # attrs sees a field; a type checker sees the default value.
    return attrs.field(default=default, metadata=describe(kind, about, **more))


def flags_of(config: type[attrs.AttrsInstance]) -> Mapping[str, Flag]:
    """Return a class's flags, keyed by name, in declaration order."""
    flags = [
        Flag(name=field.name.replace("_", "-"), default=field.default, **field.metadata[_KEY])
        for field in attrs.fields(config)
        if _KEY in field.metadata
    ]
    return {flag.name: flag for flag in flags}


def as_strings(value: str | Iterable[str]) -> tuple[str, ...]:
    """Convert a comma-separated string, or an iterable of strings, to a tuple."""
    return _strings(value) if isinstance(value, str) else tuple(value)
