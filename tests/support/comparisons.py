"""Find comparisons of attrs instances in modules that mypyc compiles.

mypyc doesn't know that attrs adds ``__eq__``.  If both operands have the type of such a class, it compiles
``==`` to ``is``.  The same happens to ``!=``, to ``in`` with a list literal or a fixed-length tuple, and to
the items of such tuples.  Lists, sets and dict keys are compared by Python, so they work correctly.

Usage: ``python -m tests.support.comparisons FILE…``.  It runs as a separate program because mypy changes
process-wide settings, such as the garbage collector's.
"""

import gc
import os
import sys
from collections.abc import Collection, Iterator

from mypy import build, nodes, types
from mypy.find_sources import create_source_list
from mypy.options import Options
from mypy.server.subexpr import get_subexpressions

# Reading these would take most of the time, and no attrs instance of ours gets its type from them.
SKIPPED = ("asyncio", "cryptography", "dns", "etcdpb", "google", "h11", "jwt", "OpenSSL", "trio", "wsproto")


def faults(paths: list[str]) -> Iterator[str]:
    """Yield the location and a description of each comparison that compiling ``paths`` would break."""
    options = Options()
    options.export_types = options.preserve_asts = options.native_parser = True
    options.incremental, options.cache_dir = False, os.devnull
    skip = {"follow_imports": "skip", "follow_imports_for_stubs": True}
    options.per_module_options = {"rusd": skip} | {f"{name}.*": skip for name in SKIPPED}
    sources = create_source_list(paths, options)
    result = build.build(sources, options)
    compiled = {source.module for source in sources}
    for source in sources:
        for node in get_subexpressions(result.files[source.module]):
            if isinstance(node, nodes.ComparisonExpr):
                for left, right in compared(node, result.types):
                    if name := compared_by_identity(left, right, compiled):
                        yield f"{source.path}:{node.line}: compare the fields of {name}, or use `is`"


def compared(node: nodes.ComparisonExpr, type_of: dict) -> Iterator[tuple[types.Type | None, ...]]:
    """Yield the pairs of types that the compiled code compares with ``==``."""
    for operator, left, right in node.pairwise():
        if operator in {"==", "!="}:
            yield type_of.get(left), type_of.get(right)
        elif operator in {"in", "not in"}:
            is_display = isinstance(right, nodes.ListExpr | nodes.TupleExpr)
            for item in map(type_of.get, right.items) if is_display else items(type_of.get(right)):
                yield type_of.get(left), item


def compared_by_identity(left: types.Type | None, right: types.Type | None, compiled: Collection[str]) -> str:
    """Return the name of the class whose ``__eq__`` the comparison would ignore, or an empty string."""
    for pair in zip(items(left), items(right), strict=False):
        if name := compared_by_identity(*pair, compiled):
            return name
    left, right = types.get_proper_type(left), types.get_proper_type(right)
    if not (
        isinstance(left, types.Instance) and isinstance(right, types.Instance) and left.type is right.type
    ):
        return ""
    for one in left.type.mro:
        if "__eq__" in one.names or one.module_name not in compiled:
            break
        if "attrs" in one.metadata and not any(map(has_eq_false, one.defn.decorators)):
            return left.type.name
    return ""


def items(kind: types.Type | None) -> list[types.Type]:
    """Return the item types of a fixed-length tuple, or an empty list for any other type."""
    kind = types.get_proper_type(kind)
    return kind.items if isinstance(kind, types.TupleType) else []


def has_eq_false(decorator: nodes.Expression) -> bool:
    if not isinstance(decorator, nodes.CallExpr):
        return False
    value = dict(zip(decorator.arg_names, decorator.args, strict=True)).get("eq")
    return isinstance(value, nodes.NameExpr) and value.name == "False"


if __name__ == "__main__":
    gc.disable()  # collecting and freeing mypy's trees would take as long as building them
    for fault in dict.fromkeys(faults(sys.argv[1:])):
        print(fault, flush=True)
    os._exit(0)
