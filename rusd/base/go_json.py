"""Reads the JSON that etcd decodes into a struct, by the rules of Go's ``encoding/json``."""

import json
from collections.abc import Mapping
from typing import Any

_EXPECTED = {int: "a whole number", bool: "true or false"}


def read_struct(text: str | bytes, fields: Mapping[str, type]) -> dict[str, Any]:
    """Return the ``fields`` that ``text`` sets.  Their names must be in lower case.

    Keys match in any letter case, and the last one wins.  Unknown keys and ``null`` are skipped.  Raises
    :class:`ValueError` for malformed JSON, and :class:`TypeError` for a value of the wrong type.
    """
    try:  # Python accepts the constants NaN and Infinity, which int() refuses
        pairs = json.loads(text, object_pairs_hook=tuple, parse_constant=int)
    except RecursionError as error:
        raise ValueError(error) from None
    if not isinstance(pairs, tuple | None):
        raise TypeError("it must be a JSON object")
    values = {}
    for key, value in pairs or ():
        if value is not None and (name := key.casefold()) in fields:
            if type(value) is not fields[name] or (type(value) is int and not -(2**63) <= value < 2**63):
                raise TypeError(f"{key} must be {_EXPECTED[fields[name]]}")
            values[name] = value
    return values
