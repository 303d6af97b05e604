"""Group similar messages, and describe the results of requests."""

import re
from collections.abc import Callable, Iterable

from .model import Result

_NUMBER = re.compile(r"\b[0-9][0-9a-fx]*\b")


def alike[T](items: Iterable[T], text_of: Callable[[T], str]) -> list[list[T]]:
    """Group the items whose text differs only in numbers.  A name such as ``n1`` is not a number."""
    groups: dict[str, list[T]] = {}
    for item in items:
        groups.setdefault(_NUMBER.sub("0", text_of(item)), []).append(item)
    return list(groups.values())


def describe_results(results: Iterable[Result], limit: int = 8) -> str:
    """Describe the results of a request's actions, showing at most ``limit`` keys for each."""
    texts = []
    for result in results:
        if result is None:
            texts.append("written")
        elif isinstance(result, int):
            texts.append(f"{result} deleted")
        else:
            found = [f"{one.key}={one.value!r} (changed at revision {one.mod})" for one in result[:limit]]
            texts.append(", ".join(found) + " …" * (len(result) > limit) if found else "no such key")
    return "; ".join(texts) or "nothing"
