"""Writes control commands as lines for a test in Python, Go, Node or Java.  Sans-IO.

The lines follow from the commands' declarations.  They use the manual's names for a server or a cluster.
"""

import json
from collections.abc import Iterable, Mapping
from typing import Any, Literal

import attrs

from rusd.control.commands import commands_for
from rusd.control.declarations import Argument, Command, Kind, Target

JAVA_NAMES = {"wait": "await", "notify": "notifyClients"}
"""Replacements for names that clash with methods of Java's ``Object``."""

_VARIABLES = {
    kind: kind.name.lower() for kind in (Kind.HOLD, Kind.DELAY, Kind.FAILURE, Kind.OUTAGE, Kind.CHECKPOINT)
}


@attrs.frozen
class Invocation:
    """A command and its arguments.  An argument such as ``hold`` is implied: it is the latest hold."""

    name: str
    arguments: Mapping[str, Any] = attrs.Factory(dict)
    target: Target = Target.MEMBER


Statement = Invocation | float | str
"""A command, a sleep in seconds, or a one-line comment."""

_Given = dict[Argument, Any]


def _command_of(invocation: Invocation) -> Command:
    return {each.name: each for each in commands_for(invocation.target)}[invocation.name]


def _handles_of(invocation: Invocation) -> list[str]:
    """Return the variables that an invocation reads."""
    return [_VARIABLES[each.kind] for each in _command_of(invocation).arguments if each.kind in _VARIABLES]


class Language:
    """The syntax of one language's test kit.  The attributes are format strings."""

    comment = "// {}"
    cluster = "cluster"
    sleep: str
    statement = "{call}"
    declaration: str
    assignment = "{name} = "

    def write(self, statements: Iterable[Statement]) -> list[str]:
        """Return a line for each statement.  Raises :class:`KeyError` for an unknown or missing name."""
        lines, declared, statements = [], set[str](), list(statements)
        used = {name for each in statements if isinstance(each, Invocation) for name in _handles_of(each)}
        for each in statements:
            if isinstance(each, Invocation):
                lines.append(self._invoke(each, declared, used))
            elif isinstance(each, str):
                lines.append(self.comment.format(each))
            else:
                lines.append(self.sleep.format(self._literal(Kind.SECONDS, each), ms=round(each * 1000)))
        return lines

    def method_name(self, command: str) -> str:
        """Return the name of a command's method."""
        return command

    def option(self, name: str, value: Literal[True] | None) -> str:
        """Return an option that is true, or that has no limit."""
        return f"{name}={value}"

    def _invoke(self, invocation: Invocation, declared: set[str], used: set[str]) -> str:
        command = _command_of(invocation)
        receiver = self.cluster if invocation.target is Target.CLUSTER else "etcd"
        values = dict(invocation.arguments)
        positional: _Given = {}
        options: _Given = {}
        for each in command.arguments:
            if each.kind is Kind.CHECKPOINT:
                positional[each] = _VARIABLES[each.kind]
            elif each.kind in _VARIABLES:
                receiver = _VARIABLES[each.kind]
                values.pop(each.name, None)  # the page passes the id
            elif each.is_required:
                positional[each] = values.pop(each.name)
            elif (value := values.pop(each.name, each.default)) is not None and each.is_leading:
                positional[each] = value
            elif value != each.default:
                options[each] = value
        if values:
            raise KeyError(f"{command.name} has no argument {min(values)}")
        method = command.name.removesuffix(f"_{receiver}")
        line = self.statement.format(
            call=f"{receiver}.{self._call(method, positional, options, invocation.target)}"
        )
        # Declare only a variable that another line uses, because Go rejects an unused one.
        if (name := _VARIABLES.get(command.result)) in used:
            start = self.assignment if name in declared else self.declaration
            line = start.format(name=name, type=name.title()) + line
            declared.add(name)
        return line

    def _call(self, method: str, positional: _Given, options: _Given, target: Target) -> str:
        raise NotImplementedError

    def _literal(self, kind: Kind, value: Any) -> str:
        if kind is Kind.PREFIXES:
            return f"[{', '.join(self._literal(Kind.BYTES, each) for each in value)}]"
        if isinstance(value, bytes):
            return self._binary(value) if _is_binary(value) else self._literal(kind, value.decode())
        return str(value) if kind is Kind.CHECKPOINT else json.dumps(value, ensure_ascii=False)

    def _literals(self, given: _Given) -> list[str]:
        return [self._literal(each.kind, value) for each, value in given.items()]

    def _binary(self, data: bytes) -> str:
        plain = set(range(32, 127)) - set(b'"\\')
        return '"' + "".join(chr(byte) if byte in plain else f"\\x{byte:02x}" for byte in data) + '"'

    def _option_call(self, function: str, option: Argument, value: Any) -> str:
        """Return an option of Go or Java, where flags take no argument and lists are variadic."""
        text = "" if value is None or value is True else self._literal(option.kind, value)
        return f"{function}({text[1:-1] if option.kind is Kind.PREFIXES else text})"


class _Python(Language):
    comment = "# {}"
    cluster = "etcd_cluster"
    sleep = "time.sleep({})"
    declaration = Language.assignment

    def _call(self, method: str, positional: _Given, options: _Given, target: Target) -> str:
        named = [f"{each.name}={self._literal(each.kind, value)}" for each, value in options.items()]
        is_property = method == "leader"
        return method if is_property else f"{method}({', '.join(self._literals(positional) + named)})"

    def _literal(self, kind: Kind, value: Any) -> str:
        return repr(value) if value is None or value is True else super()._literal(kind, value)

    def _binary(self, data: bytes) -> str:
        return "b" + super()._binary(data)


_GO_VARIANTS = {
    ("put", "lease"): "PutWithLease",
    ("delete", "prefix"): "DeletePrefix",
    ("release", "timeout"): "ReleaseWithin",
    ("move_leader", "to"): "MoveLeaderTo",
}
"""The methods that take an optional argument by position, because Go has no overloads."""


class _Go(Language):
    sleep = "time.Sleep({})"
    declaration = "{name} := "

    def method_name(self, command: str) -> str:
        return _pascal_case(command)

    def option(self, name: str, value: Literal[True] | None) -> str:
        return self._option(Argument(name, Kind.BOOLEAN, ""), value)

    def _call(self, method: str, positional: _Given, options: _Given, target: Target) -> str:
        for each in (given := positional | options):
            if variant := _GO_VARIANTS.get((method, each.name)):
                return f"{variant}({', '.join(self._literals(given))})"
        if method == "restart" and target is Target.CLUSTER and not positional:
            method = "restart_all"
        elif method == "address_for" and options:
            method = "address_with"
        arguments = self._literals(positional) + [self._option(*each) for each in options.items()]
        return f"{_pascal_case(method)}({', '.join(arguments)})"

    def _option(self, option: Argument, value: Any) -> str:
        if option.name == "preset":
            return f"rusdtest.{_pascal_case(value)}()"
        name = _pascal_case(option.name) + ("ID" if option.name in ("lease", "watch") else "")
        return self._option_call(f"rusdtest.{'Always' if value is None else name}", option, value)

    def _literal(self, kind: Kind, value: Any) -> str:
        if kind is Kind.SECONDS:
            return f"{round(value * 1000)}*time.Millisecond" if value % 1 else f"{value:.0f}*time.Second"
        return super()._literal(kind, value)


class _Node(Language):
    sleep = "await new Promise((resolve) => setTimeout(resolve, {ms}));"
    statement = "await {call};"
    declaration = "let {name} = "

    def method_name(self, command: str) -> str:
        return camel_case(command)

    def option(self, name: str, value: Literal[True] | None) -> str:
        return f"{{ {camel_case(name)}: {json.dumps(value)} }}"

    def _call(self, method: str, positional: _Given, options: _Given, target: Target) -> str:
        named = [f"{camel_case(each.name)}: {self._literal(each.kind, it)}" for each, it in options.items()]
        arguments = self._literals(positional) + ([f"{{ {', '.join(named)} }}"] if named else [])
        return f"{camel_case(method)}({', '.join(arguments)})"

    def _literal(self, kind: Kind, value: Any) -> str:
        return f"{value}n" if kind is Kind.LEASE_ID else super()._literal(kind, value)

    def _binary(self, data: bytes) -> str:
        return f'Buffer.from({super()._binary(data)}, "latin1")'


class _Java(Language):
    sleep = "Thread.sleep({ms});"
    statement = "{call};"
    declaration = "Etcd.{type} {name} = "

    def method_name(self, command: str) -> str:
        return JAVA_NAMES.get(command, camel_case(command))

    def option(self, name: str, value: Literal[True] | None) -> str:
        return f"Option.{'always' if value is None else self.method_name(name)}()"

    def _call(self, method: str, positional: _Given, options: _Given, target: Target) -> str:
        arguments = self._of_one_type([(each.kind, value) for each, value in positional.items()])
        for each, value in options.items():
            name = "always" if value is None else self.method_name(each.name)
            arguments.append(self._option_call(f"Option.{name}", each, value))
        return f"{self.method_name(method)}({', '.join(arguments)})"

    def _of_one_type(self, values: list[tuple[Kind, Any]]) -> list[str]:
        """Return literals for one overload, which takes either strings or byte arrays."""
        if any(isinstance(value, bytes) and _is_binary(value) for _, value in values):
            return [self._binary(value.encode() if isinstance(value, str) else value) for _, value in values]
        return [self._literal(kind, value) for kind, value in values]

    def _literal(self, kind: Kind, value: Any) -> str:
        if kind is Kind.PREFIXES:
            return f"[{', '.join(self._of_one_type([(Kind.BYTES, each) for each in value]))}]"
        if kind is Kind.SECONDS:
            return (
                f"Duration.ofMillis({round(value * 1000)})"
                if value % 1
                else f"Duration.ofSeconds({value:.0f})"
            )
        return f"{value}L" if kind in (Kind.LEASE_ID, Kind.REVISION) else super()._literal(kind, value)

    def _binary(self, data: bytes) -> str:
        return f"new byte[] {{{', '.join(map(str, memoryview(data).cast('b')))}}}"


LANGUAGES = {"Python": _Python(), "Go": _Go(), "Node": _Node(), "Java": _Java()}


def camel_case(name: str) -> str:
    """Convert snake case to camel case, for example "hold_events" to "holdEvents"."""
    first, _, rest = name.partition("_")
    return first + _pascal_case(rest)


def _pascal_case(name: str) -> str:
    return name.title().replace("_", "")


def _is_binary(data: bytes) -> bool:
    return not data.decode(errors="surrogateescape").isprintable()
