"""Lets a package export names whose modules are imported only when a name is first used."""

import sys
from collections.abc import Callable, Mapping
from importlib import import_module
from types import ModuleType


def lazy_exports(
    package: str, modules: Mapping[str, str], load: Callable[[str], ModuleType] = import_module
) -> tuple[Callable[[str], object], Callable[[], list[str]]]:
    """Return ``__getattr__`` and ``__dir__`` for ``package`` (PEP 562).

    ``modules`` maps each name to the module that defines it, and ``load`` imports such a module.
    """
    namespace = vars(sys.modules[package])

    def find(name: str) -> object:
        if name not in modules:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        value = namespace[name] = getattr(load(modules[name]), name)
        return value

    return find, lambda: sorted({*namespace, *modules})
