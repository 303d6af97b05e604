"""Write docs/reference/python.md, the list of rusd's public names, from their docstrings.

usage: python -m scripts.reference
"""

from __future__ import annotations

import re
from collections.abc import Iterator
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
links to its source, where the docstring has the details and the errors.
"""

PREFACES = {
    "rusd.testing": """\
Under pytest, you get the servers from [fixtures](../testing.md). `etcd` is an `Etcd` for one test,
`etcd_session` is an `Etcd` that all tests share, and `etcd_cluster` is a `Cluster` of three members.

`Etcd` and `Cluster` take the same [options](../testing.md#settings). With `frozen_time=True`, leases get
older only when the test calls `advance`. `tls=True` makes the server use TLS, and `auth=True` enables access
control. `settings` are fields of `rusd.Config`, for example `max_request_bytes=1000`.
""",
    "rusd.raft": """\
The package does no I/O, and has no clock. *The caller* is the code that uses a `Node`: it passes in messages
and clock ticks, and does the writing and sending that each `Ready` asks for. An *append* is an AppendEntries
message, with which a leader sends log entries to a peer. Data is *durable* once it is synced to disk.

"§5.1" and "figure 2" refer to the [Raft paper](https://raft.github.io/raft.pdf). "Thesis 6.4" refers to a
section of [Ongaro's dissertation](https://github.com/ongardie/dissertation). For an introduction, read
[Learning Raft from this code](../raft.md).
""",
}
"""Text that follows the summary of a module."""

FIRST = ("Etcd", "Member", "Cluster")
"""The classes that come first in their module, because most readers look for them."""

MADE_BY_RUSD = "Address Client ClientStream Held Logger Member Outage Server Timeline"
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
"""By class, the methods and attributes that are only named, because a user does not need them."""

ONLY_NAMED = "Further members:"
"""The words before the members that have no docstring."""

ETCDPB = """\
## `etcdpb`

etcd's messages, generated from its `.proto` files. For each `*_pb2` module that defines services,
the matching `*_grpc` module has the classes for the gRPC library purerpc. For example, `rpc_grpc` has
`KVStub` for clients, and `KVServicer` for servers.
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
    described: dict[str, str] = {}
    for path, names in PUBLIC.items():
        module = modules[path]
        lines += [f"## `{path}`\n", f"{summary(module)}\n", PREFACES.get(path, "")]
        classes = []
        own = public_names(module, names)
        for name in sorted(own, key=lambda name: FIRST.index(name) if name in FIRST else len(FIRST)):
            member = module[name].final_target if module[name].is_alias else module[name]
            if member.path in shown:
                lines.append(f"- `{name}`: the same as `{shown[member.path]}`.")
            elif member.is_class and (members := list(member_lines(member, listed, described))):
                if len(members) == 1 and members[0].startswith(f"\n{ONLY_NAMED}"):  # too little for a heading
                    lines.append(f"{item(name, member)} {members[0].strip()}")
                else:
                    classes += ["", f"### `{path}.{name}`\n", f"{item(name, member)[2:]}\n", *members]
            else:
                lines.append(item(name, member))
            shown.setdefault(member.path, f"{path}.{name}")
        lines += [*classes, ""]
    rows = re.findall(r"^``(\w+)`` +(\S+) +(.+)$", modules["etcdpb"].docstring.value, re.MULTILINE)
    table = ["| module | protobuf package | content |", "|---|---|---|"]
    table += [f"| `{name}` | `{package}` | {text} |" for name, package, text in rows if name != "rusd_pb2"]
    return re.sub(r"\n{3,}", "\n\n", "\n".join([*lines, ETCDPB, *table, ""]))


def member_lines(owner: Any, listed: list[str], described: dict[str, str]) -> Iterator[str]:
    """Yield a line for each public method, property and attribute of a class.

    Inherited ones are left out if their class is ``listed`` on the page.  If two classes inherit one from
    a class that is not listed, only the first describes it.  ``described`` maps its path to that first class.
    Members without a docstring are only named, unless the constructor's parameters already show them.
    """
    if owner.name == "Config":
        yield "It has a field for each [flag](command-line.md): `--data-dir` is `data_dir`."
        return
    base = next((base for base in owner.mro() if base.name in listed), None)
    if base:
        yield f"A subclass of `{base.name}`.\n"
    inherited = base.all_members.keys() - owner.members.keys() if base else set()
    shared: dict[str, list[str]] = {}
    unneeded, undescribed = [], []
    for name, found in owner.all_members.items():
        member = found.final_target if found.is_alias else found
        if name.startswith("_") or name in inherited:
            continue
        if name in USED_BY_RUSD.get(owner.name, "").split():
            unneeded.append(f"`{name}`")
            continue
        member = documented(owner, member, listed)
        if not member.docstring:
            if name not in re.findall(r"(?:\(|, )(\w+)", signature(owner)):
                undescribed.append(f"`{name}{signature(member)}`")
            continue
        first = described.setdefault(member.path, owner.name)
        if first == owner.name:
            yield f"- `{name}{signature(member)}`: {summary(member)}"
        else:
            shared.setdefault(first, []).append(f"`{name}`")
    if undescribed:
        yield f"\n{ONLY_NAMED} {', '.join(undescribed)}."
    for first, names in shared.items():
        yield f"\nIt also has these methods and attributes, which are described under `{first}`:"
        yield f"{', '.join(names)}."
    if unneeded:
        yield f"\nUsed by rusd itself, and not needed in your code: {', '.join(unneeded)}."


def documented(owner: Any, member: Any, listed: list[str]) -> Any:
    """Return ``member``, or if it has no docstring, the one that it overrides in a class not ``listed``."""
    bases = [base for base in owner.mro() if base.name not in listed]
    overridden = [base.members[member.name] for base in bases if member.name in base.members]
    return next((each for each in (member, *overridden) if each.docstring), member)


def item(name: str, member: Any) -> str:
    """Return the line of a public name, with a link to its source."""
    source = f"../../{member.filepath.relative_to(CHECKOUT)}"
    parameters = f"`{text}`" if (text := signature(member)) else ""
    return f"- [`{name}`]({source}) {parameters}".rstrip() + (
        f": {text}" if (text := summary(member)) else ""
    )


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
    """Return the first paragraph of a docstring as Markdown."""
    text = " ".join(member.docstring.value.partition("\n\n")[0].split()) if member.docstring else ""
    text = re.sub(r":\w+:`(?:~[\w.]*\.)?([^`<]+?)(?: <[^>]+>)?`", r"`\1`", text).replace("``", "`")
    text = re.sub("::$", ".", text)
    text = re.sub(r"docs/([\w/-]+\.md)(#[\w-]+)?", r"[\1](../\1\2)", text)
    return f"*(async)* {text}" if "async" in member.labels else text


if __name__ == "__main__":
    PAGE.write_text(page())
