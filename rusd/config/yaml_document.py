"""Parses the first document of a YAML file into Python values, the way etcd's YAML library does.

That library is a port of libyaml, so libyaml's parser accepts the same syntax: tabs outside the indentation,
UTF-16, and anything after the first document.  The values are built here, because PyYAML's loaders follow a
different YAML version (``1e4`` is a string, and a date is not), and limit neither nesting nor aliases.
"""

import base64
import contextlib
import math
import re
from collections.abc import Iterator
from typing import NamedTuple

import yaml

from rusd.config.flags import parse_integer

# PyYAML's own parser, for installations without libyaml, accepts tabs only inside quotes.
_PARSER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)

_TAG = "tag:yaml.org,2002:"
_TYPES: dict[str, tuple[type, ...]] = {
    _TAG + "null": (type(None),),
    _TAG + "bool": (bool,),
    _TAG + "int": (int,),
    _TAG + "float": (int, float),
}
_WORDS: dict[str, object] = {
    spelling: value
    for value, words in (
        (None, ("", "~", "null")),
        (True, ("y", "yes", "on", "true")),
        (False, ("n", "no", "off", "false")),
    )
    for word in words
    for spelling in (word, word.capitalize(), word.upper())
}
_FLOAT = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")
_NOT_FINITE = re.compile(r"[-+]?\.(?i:inf|nan)")


def load(content: str | bytes, path: str, *, max_depth: int = 100, max_aliased: int = 4_000_000) -> object:
    """Return the first document in ``content``, or ``None`` if there is none.

    ``max_aliased`` limits the approximate number of characters that all aliases may expand to.  Raises
    :class:`ValueError` with a one-line message that includes ``path``.
    """
    try:
        events = yaml.parse(content, _PARSER)
        for event in events:
            if isinstance(event, yaml.NodeEvent):
                return _Builder(events, max_depth, max_aliased).build(event, 0).value
    except yaml.MarkedYAMLError as error:
        raise ValueError(_explain(error, path)) from None
    except (yaml.reader.ReaderError, UnicodeEncodeError) as error:
        raise ValueError(
            f"{path} is not UTF-8 text, or UTF-16 with a byte order mark: {error.reason}"
        ) from None
    return None


def _explain(error: yaml.MarkedYAMLError, path: str) -> str:
    mark = error.problem_mark
    location = f"{path}, line {mark.line + 1}, column {mark.column + 1}" if mark else path
    message = f"{error.problem} in {location}"
    if error.context and error.context_mark:
        message += f" ({error.context}, from line {error.context_mark.line + 1})"
    if "cannot start any token" in message or "tab character" in message:
        message += "; indent with spaces, and put text that begins with @, % or ` in quotes"
    return message


class _Node(NamedTuple):
    """A value, and its approximate size in characters with all aliases expanded."""

    value: object
    size: int


class _Builder:
    """Builds values from the parser's events."""

    def __init__(self, events: Iterator[yaml.Event], max_depth: int, max_aliased: int) -> None:
        self._events = events
        self._max_depth = max_depth
        self._aliased_left = max_aliased
        self._anchors: dict[str, _Node | None] = {}  # None until the value is complete

    def build(self, event: yaml.NodeEvent, depth: int) -> _Node:
        """Build the value that starts with ``event``, at nesting level ``depth``."""
        if isinstance(event, yaml.AliasEvent):
            return self._alias(event)
        if depth > self._max_depth:
            raise _problem(f"exceeded max depth of {self._max_depth}", event)
        if event.anchor:
            self._anchors[event.anchor] = None
        if isinstance(event, yaml.ScalarEvent):
            node = _Node(_scalar(event), len(event.value) + 1)
        elif isinstance(event, yaml.SequenceStartEvent):
            items = [self.build(item, depth + 1) for item in self._children()]
            node = _Node([item.value for item in items], 1 + sum(item.size for item in items))
        else:
            node = self._mapping(depth + 1)
        if event.anchor:
            self._anchors[event.anchor] = node
        return node

    def _children(self) -> Iterator[yaml.NodeEvent]:
        while isinstance(event := next(self._events), yaml.NodeEvent):
            yield event

    def _mapping(self, depth: int) -> _Node:
        """Build a mapping.  As in etcd, but contrary to the YAML standard, ``<<`` overrides earlier keys."""
        mapping: dict[object, object] = {}
        size = 1
        children = self._children()
        for event in children:
            key = self.build(event, depth)
            value = self.build(next(children), depth)
            size += key.size + value.size
            if isinstance(key.value, list | dict):
                raise _problem("invalid map key, which must not be a list or a mapping", event)
            if not _is_merge_key(event):
                mapping[key.value] = value.value
                continue
            for merged in reversed(value.value) if isinstance(value.value, list) else [value.value]:
                if not isinstance(merged, dict):
                    raise _problem("map merge requires map or sequence of maps as the value", event)
                mapping.update(merged)
        return _Node(mapping, size)

    def _alias(self, event: yaml.AliasEvent) -> _Node:
        if event.anchor not in self._anchors:
            raise _problem(f"found undefined alias '{event.anchor}'", event)
        node = self._anchors[event.anchor]
        if node is None:
            raise _problem(f"anchor '{event.anchor}' value contains itself", event)
        self._aliased_left -= node.size
        if self._aliased_left < 0:
            raise _problem("document contains excessive aliasing", event)
        return node


def _is_merge_key(event: yaml.NodeEvent) -> bool:
    if not isinstance(event, yaml.ScalarEvent) or event.value != "<<":
        return False
    return event.tag == _TAG + "merge" or (event.tag is None and not event.style)


def _scalar(event: yaml.ScalarEvent) -> object:
    """Return a scalar's value.  It is a string if it is quoted or has an unknown tag."""
    if event.tag is None and not event.style:
        return _resolve(event.value)
    if event.tag == _TAG + "binary":
        try:
            return base64.b64decode(event.value).decode()
        except ValueError:
            raise _problem("cannot decode a value as base64 of UTF-8 text", event) from None
    if event.tag not in _TYPES:
        return event.value
    value = _resolve(event.value)
    if type(value) not in _TYPES[event.tag]:
        raise _problem(f"cannot decode a value as !!{event.tag.removeprefix(_TAG)}", event)
    return value


def _resolve(text: str) -> object:
    """Interpret an unquoted scalar as None, a boolean, a number or a string."""
    if text in _WORDS:
        return _WORDS[text]
    if _NOT_FINITE.fullmatch(text):
        return float(text.replace(".", ""))
    if text[0] not in "+-.0123456789":
        return text
    digits = text.replace("_", "")
    with contextlib.suppress(ValueError):
        return parse_integer(digits)
    return float(digits) if _FLOAT.fullmatch(digits) and math.isfinite(float(digits)) else text


def _problem(text: str, event: yaml.Event) -> yaml.MarkedYAMLError:
    return yaml.MarkedYAMLError(problem=text, problem_mark=event.start_mark)  # type: ignore[arg-type]
