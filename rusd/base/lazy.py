"""Keeps a package's lazy names lazy.

pytest imports ``rusd``, ``rusd.testing`` and ``rusd.explore`` for every project in an environment where rusd
is installed, so these packages import their names on first use.
"""

import sys
from collections.abc import Mapping
from types import LazyImportType
from typing import Any


def visible_names(namespace: Mapping[str, Any]) -> list[str]:
    """Return the result of ``dir()`` for the package with these globals.

    freezegun reads every name that ``dir()`` lists, in every module.  That would import the whole server in a
    test that never uses etcd, so a process with freezegun sees only the names that it has used.
    """
    if "freezegun" in sys.modules:
        return [name for name, value in namespace.items() if type(value) is not LazyImportType]
    return list({*namespace, *namespace["__all__"]})
