"""Write docs/reference/python.md, the list of rusd's public names, from their docstrings.

usage: python -m scripts.reference
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import griffe

CHECKOUT = Path(__file__).resolve().parent.parent
PAGE = CHECKOUT / "docs" / "reference" / "python.md"

PUBLIC: dict[str, tuple[str, ...] | None] = {
    "rusd": None,
    "rusd.testing": None,
    "rusd.explore": None,
    "rusd.config": None,
    "rusd.environment": None,
    "rusd.raft": None,
    "rusd.rpc.net": ("connect", "Client", "ClientStream", "Answer"),
    "rusd.base.logs": ("make_logger", "Logger"),
}
"""The public modules and their public names.  None stands for the module's ``__all__``."""

DESCRIBED = ("rusd", "rusd.testing", "rusd.explore")
"""The modules whose names get a description and their parameters.  Those of the others are only listed."""

INTRODUCTION = """\
<!-- Generated from the docstrings by `python -m scripts.reference`. -->

# Python reference

```python
import rusd.testing

with rusd.testing.Etcd() as etcd:
    print(etcd.url)
```

The names on this page are rusd's public interface, and keep working in later releases. **Everything else is
internal.** The import paths of release 0.1.0, such as `rusd.net` and `rusd.logs`, keep working too. Each name
links to its source, where docstrings explain it and its members. So does `help(rusd.testing.Etcd)`.
What the attribute `components` of a server contains can change in any release.
"""

PREFACES = {
    "rusd": "`async with rusd.serve(rusd.Config()) as server` runs one inside your own program.\n",
    "rusd.testing": "[The fixtures](../testing.md) are `etcd`, `etcd_session` and `etcd_cluster`.\n",
    "rusd.explore": "[The guide](../explore/details.md) explains its options.\n",
    "rusd.raft": "[The guide](../raft.md) explains how the parts work together.\n",
    "rusd.rpc.net": "Only its gRPC client is public.\n",
}
"""Text that follows the summary of a module."""

FIRST = ("Etcd", "Member", "Cluster")
"""The classes that most readers look for.  They come first in their module, with a line for each method."""

EXPLAINED = ("Run", "Finding")
"""The classes whose members get a description, because no guide has one."""

MADE_BY_RUSD = "Address Checkpoint Coverage Finding Held Member Outage Run Server Timeline"
"""The classes whose constructor is not shown, because a user gets their objects from rusd."""

USED_BY_RUSD = {
    "Checkpoint": "without",
    "Client": "end dispose engine link monotonic watchdog wrote",
    "Cluster": "data",
    "Member": "control copy_disk crashes data faults follows hand_over known_voters launch lease_clock "
    "plan_crash restart_with standstill start start_soon stop wait_serving",
    "MemoryTransport": "forget",
    "Timeline": "action add answer changed clear event finish lease_ended notify set_waiting wait_until",
}
"""By class, the methods and attributes that are set apart, because a user does not need them."""

ETCDPB = """\
## `etcdpb`

etcd's messages are in {modules}.
For each service, a module such as `rpc_grpc` has classes for purerpc, such as `KVStub` and `KVServicer`.
"""


def load(checkout: Path) -> griffe.ModulesCollection:
    """Read the packages of a checkout without importing them."""
    loader = griffe.GriffeLoader(search_paths=[checkout], allow_inspection=False)
    for package in ("rusd", "etcdpb"):
        loader.load(package, try_relative_path=False)
    return loader.modules_collection


def public_names(module: Any, names: tuple[str, ...] | None) -> list[str]:
    """Return the public names of a module in :data:`PUBLIC`."""
    return [str(name) for name in names or module.exports]


def page() -> str:
    """Return the text of the page."""
    modules = load(CHECKOUT)
    lines = [INTRODUCTION]
    listed = [name for path, names in PUBLIC.items() for name in public_names(modules[path], names)]
    shown: dict[str, str] = {}
    for path, names in PUBLIC.items():
        module = modules[path]
        lines += [f"## `{path}`\n", summary(module), PREFACES.get(path, "")]
        own = public_names(module, names)
        for name in sorted(own, key=lambda name: FIRST.index(name) if name in FIRST else len(FIRST)):
            member = module[name].final_target if module[name].is_alias else module[name]
            if member.path in shown:
                lines.append(f"- `{name}` is `{shown[member.path]}`.")
            else:
                lines.append(item(name, member, listed, described=path in DESCRIBED))
                shown[member.path] = f"{path}.{name}"
        lines.append("")
    messages = re.findall(r"^``(\w+_pb2)`` ", modules["etcdpb"].docstring.value, re.MULTILINE)
    lines.append(ETCDPB.format(modules=as_code(name for name in messages if name != "rusd_pb2")))
    return "\n".join(lines)


def item(name: str, member: Any, listed: list[str], *, described: bool) -> str:
    """Return the entry of a public name, with a link to its source."""
    line = f"- [`{name}`](../../{member.filepath.relative_to(CHECKOUT)})"
    if described and (parameters := signature(member)):
        line += f" `{parameters}`"
    if described and member.docstring:
        line += f": {summary(member)}"
    members = list(member_lines(member, listed, described=described)) if member.is_class else []
    if described or not members:
        return "\n    - ".join([line, *members])
    return f"{line}: {'; '.join(members)}"


def member_lines(owner: Any, listed: list[str], *, described: bool) -> Iterator[str]:
    """Yield the lines that name the public methods, properties and attributes of a class.

    Those of a base class are left out if that class is ``listed`` on the page.
    """
    if owner.name == "Config":
        yield "a field for each [flag](command-line.md), such as `data_dir` for `--data-dir`"
        return
    base = next((base for base in owner.mro() if base.name in listed), None)
    if base:
        yield f"a subclass of `{base.name}`"
    named, shared, unneeded = [], [], []
    for name, member in owner.all_members.items():
        if name.startswith("_") or (base and name in base.all_members):
            continue
        if name in USED_BY_RUSD.get(owner.name, "").split():
            unneeded.append(name)
        elif owner.name == "Cluster" and member.inherited:
            shared.append(name)
        elif owner.name in FIRST and member.is_function:
            yield f"`{name}{signature(member)}`"
        elif owner.name in EXPLAINED and member.docstring:
            yield f"`{name}`: {summary(member)}"
        else:
            named.append(name + signature(member) if described else name)
    for label, names in (("", named), ("as in `Member`: ", shared), ("for rusd's own use: ", unneeded)):
        if names:
            yield label + as_code(names)


def as_code(names: Iterable[str]) -> str:
    """Return names as code, with commas between them."""
    return ", ".join(f"`{name}`" for name in names)


def signature(member: Any) -> str:
    """Return the parameters of a function or a constructor in brackets, without their types."""
    if member.name in MADE_BY_RUSD.split():
        return ""
    if member.is_class and "__init__" in member.members:
        member = member["__init__"]
    if member.is_class and any(str(one.value).startswith(("attrs.", "frozen")) for one in member.decorators):
        fields = [name for name, each in member.members.items() if "instance-attribute" in each.labels]
        return f"({', '.join(fields)})" if fields and member.name != "Config" else ""
    if not member.is_function:
        return ""
    words = []
    for parameter in member.parameters:
        kind = parameter.kind
        if kind is griffe.ParameterKind.keyword_only and not any(word.startswith("*") for word in words):
            words.append("*")
        if kind in (griffe.ParameterKind.var_positional, griffe.ParameterKind.var_keyword):
            words.append(("*" if kind is griffe.ParameterKind.var_positional else "**") + parameter.name)
        elif parameter.name not in ("self", "cls"):
            words.append(parameter.name + (f"={parameter.default}" if parameter.default is not None else ""))
    return f"({', '.join(words)})"


def summary(member: Any) -> str:
    """Return the first sentence of a docstring as Markdown."""
    text = " ".join(member.docstring.value.partition("\n\n")[0].split()) if member.docstring else ""
    text = re.sub(r":\w+:`(?:~[\w.]*\.)?([^`<]+?)(?: <[^>]+>)?`", r"`\1`", text).replace("``", "`")
    text = re.split(r"(?<=\.) ", re.sub("::$", ".", text))[0]
    text = re.sub(r"docs/([\w/-]+\.md)(#[\w-]+)?", r"[\1](../\1\2)", text)
    return f"*(async)* {text}" if "async" in member.labels else text


if __name__ == "__main__":
    PAGE.write_text(page())
