"""Parse the declarations of the Go package ``rusdtest`` without Go.  This relies on gofmt's layout."""

import re
from collections.abc import Mapping
from pathlib import Path

import attrs

_FUNCTION = re.compile(
    r"^(?P<comment>(?://.*\n)*)func (?:\(\w+ \*?(?P<receiver>\w+)\) )?(?P<name>\w+)"
    r"\((?P<parameters>[^()]*)\) ?(?P<results>[^{\n]*?) ?\{(?P<body>.*\}$|\n(?:.*\n)*?\}$)",
    re.MULTILINE,
)


@attrs.frozen
class Function:
    """A function, or a method of the type ``receiver``.  All fields are source text."""

    receiver: str
    name: str
    comment: str
    parameters: str
    results: str
    body: str

    @property
    def signature(self) -> str:
        """The function's type, without the names of its parameters."""
        return f"func({_types(self.parameters)}) ({_types(self.results.strip('()'))})"


def files(folder: Path) -> dict[str, str]:
    """Return the contents of a package's Go files and ``go.mod``, by file name."""
    return {
        path.name: path.read_text() for path in sorted(folder.iterdir()) if path.suffix in (".go", ".mod")
    }


def is_test(name: str) -> bool:
    """Return whether the file ``name`` has tests."""
    return name.endswith("_test.go")


def functions(package: Mapping[str, str]) -> list[Function]:
    """Return the exported functions and methods in the :func:`files` of a package."""
    source = _source(package)
    found = [Function(**match.groupdict("")) for match in _FUNCTION.finditer(source)]
    public = [function for function in found if function.name[0].isupper()]
    declared = re.findall(r"^func (?:\([^)]*\) )?[A-Z]", source, re.MULTILINE)
    assert len(public) == len(declared), "a function has a form that this module can't read"
    return [function for function in public if not function.receiver[:1].islower()]


def exported(package: Mapping[str, str]) -> dict[str, str]:
    """Return the type of each exported function, type, method and field, and the value of each constant.

    Methods and fields have names such as "Etcd.Put".  A struct includes the members of embedded structs.
    """
    source = re.sub(r"(?m)(^|\s)//.*| +`.*`", "", _source(package))
    unreadable = r"^(var (?!\w+ = errors\.New)[A-Z]|var \(\n(\t.*\n)*\t[A-Z]|type \()"
    assert not re.search(unreadable, source, re.MULTILINE), "this module can't read these forms"
    names = {f"{one.receiver}.{one.name}".lstrip("."): one.signature for one in functions(package)}
    names |= dict(re.findall(r"^type ([A-Z]\w*) (?!struct)(.*)", source, re.MULTILINE))
    names |= dict.fromkeys(re.findall(r"^var ([A-Z]\w*) = errors\.New", source, re.MULTILINE), "error")
    for group, single in re.findall(r"^const (?:\(\n((?:.*\n)*?)\)|(.*))", source, re.MULTILINE):
        for name, value in re.findall(r"^\s*([A-Z]\w*) +(.*\S)", group or single, re.MULTILINE):
            names[name] = value
    structs = {
        name: [line.split(maxsplit=1) for line in body.splitlines() if line.strip()]
        for name, body in re.findall(r"^type ([A-Z]\w*) struct \{\n((?:.*\n)*?)\}", source, re.MULTILINE)
    }
    for name, fields in structs.items():
        public = [field for field in fields if field[0].lstrip("*")[0].isupper()]
        # Without private fields, a user's literal can list the fields by position, so none may be added.
        names[name] = f"struct {public}" if public == fields else "struct"
        names |= {f"{name}.{field[0].lstrip('*')}": field[-1].strip() for field in public}
    return names | {
        f"{name}.{member}": kind
        for name in structs
        for member, kind in _members(name, structs, names).items()
    }


def _members(struct: str, structs: Mapping[str, list[list[str]]], names: Mapping[str, str]) -> dict[str, str]:
    """Return the fields and methods of a struct.  Its own members shadow those of embedded structs."""
    members: dict[str, str] = {}
    for field in structs.get(struct, ()):
        if len(field) == 1:
            members |= _members(field[0].lstrip("*"), structs, names)
    own = f"{struct}."
    return members | {name.removeprefix(own): kind for name, kind in names.items() if name.startswith(own)}


def _source(package: Mapping[str, str]) -> str:
    return "\n".join(text for name, text in package.items() if name.endswith(".go") and not is_test(name))


def _types(parameters: str) -> str:
    """Return only the types of a list.  For example, "key, value string" becomes "string, string"."""
    parts = [part.split(maxsplit=1) for part in parameters.split(",") if part.strip()]
    if all(len(part) == 1 for part in parts):
        return ", ".join(part[0] for part in parts)
    return ", ".join(next(later[1] for later in parts[index:] if later[1:]) for index in range(len(parts)))
