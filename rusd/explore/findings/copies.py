"""Recognizes copies of the same service, so that a bug they share is reported once.  Sans-IO."""

import re
from collections import defaultdict
from collections.abc import Mapping
from itertools import pairwise

import attrs

from rusd.explore.rules.failure import Failure

_ARGUMENT = re.compile(r"[^\s=:'\"]+")
_INDEX = re.compile(r"\d+|(?<![^\W_])(?<!^-)[a-z]$")
_BEFORE_PROGRAMS = ("-m", "run", "exec", "--bin")
_FILE = re.compile(r"/|\.[a-z]")


class Copies:
    """Groups services whose ``commands`` differ only in names such as ``node1`` or ``worker-b``."""

    def __init__(self, commands: Mapping[str, str]) -> None:
        groups: defaultdict[tuple[str, ...], dict[str, list[str]]] = defaultdict(dict)
        for name, command in commands.items():
            if "<lambda>" not in command:
                words = _ARGUMENT.findall(command)
                shape = [
                    word if _FILE.search(word) or before in _BEFORE_PROGRAMS else _INDEX.sub("*", word)
                    for before, word in pairwise(words)
                ]
                groups[*words[:1], *shape][name] = words
        self._groups: dict[str, tuple[str, re.Pattern[str]]] = {}  # (first copy, all copies' names)
        for group in (each for each in groups.values() if len(each) > 1):
            own = [*words for words in zip(*group.values(), strict=True) if len({*words}) > 1]
            names = "|".join(map(re.escape, (*group, *own)))
            self._groups |= dict.fromkeys(group, (min(group), re.compile(rf"(?<![^\W_])({names})(?![^\W_])")))

    def shared(self, location: str) -> str:
        """Rewrite a failure's location so that it is the same for all copies of a service.

        The location must start with the service's name.
        """
        name, _, rest = location.partition(" ")
        if name not in self._groups:
            return location
        first, names = self._groups[name]
        return f"{first} {names.sub('*', rest)}"

    def signature(self, failure: Failure) -> tuple[str, str]:
        """Return a key that identifies ``failure`` regardless of which copy of the service had it."""
        return attrs.evolve(failure, location=self.shared(failure.location)).signature
