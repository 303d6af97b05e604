"""Keeps lazy imports lazy in a test that uses freezegun.

freezegun reads every name that ``dir()`` lists, in every module.  That would import hundreds of modules, even
in a test that never uses etcd, and perhaps while pyfakefs makes imports unsafe.  The test kit calls
:func:`hide_lazy_names` after each server's start.  Modules that are loaded later stay exposed until the next.
"""

import sys
from functools import partial
from types import LazyImportType
from typing import Any


def hide_lazy_names(*modules: str) -> None:
    """With freezegun, make ``dir()`` omit the unresolved names of ``modules``, by default all of rusd's."""
    for name in modules or list(sys.modules):
        if name.partition(".")[0] in ("rusd", "etcdpb") and (module := sys.modules.get(name)):
            vars(module).setdefault("__dir__", partial(_visible_names, vars(module)))


def _visible_names(namespace: dict[str, Any]) -> list[str]:
    if "freezegun" in sys.modules:
        return [name for name, value in namespace.items() if type(value) is not LazyImportType]
    return list({*namespace, *namespace.get("__all__", ())})
