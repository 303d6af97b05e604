"""How a bug is described and planted.  Planting replaces methods, so it needs rusd's pure Python build."""

from collections.abc import Callable
from typing import Any

import attrs

Plant = Callable[[], None]


@attrs.frozen
class Bug:
    """A bug that ``plant`` puts into this process.  ``scenario`` is the one that usually finds it, if any."""

    name: str
    area: str
    scenario: str
    plant: Plant


def bug(area: str, scenario: str = "") -> Callable[[Plant], Bug]:
    """Return a decorator that turns a function that plants a bug into a :class:`Bug` of the same name."""
    return lambda plant: Bug(plant.__name__.replace("_", "-"), area, scenario, plant)


def replace(owner: object, name: str, wrong: Callable[..., Any]) -> None:
    """Replace a method.  ``wrong`` receives the original method as its first argument."""
    right = getattr(owner, name)
    setattr(owner, name, lambda *arguments, **options: wrong(right, *arguments, **options))
