"""The test kit has the declared commands and arguments in Python, over HTTP, and in Go, Node and Java.

Each kit is read from its code: Python's signatures, the responses of running servers, and the source of the
others.  A *feature* is a command such as "hold", or an argument such as "hold(times)".
"""

import inspect
import json
import re
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path

import attrs
import pytest

from rusd.control import hints, outages
from rusd.control.commands import commands_for
from rusd.control.declarations import Target
from rusd.testing import Cluster, Delay, Etcd, Failure, Held, Outage
from rusd.vendoring import java, node
from scripts.reference import USED_BY_RUSD
from tests.control.test_api import Api as ApiClient
from tests.support import go_source
from tests.support.prepare import GO_PACKAGE, ROOT
from tests.support.processes import started

EXCEPTIONS = {
    "Python": {
        "stale-reads": "Only `rusd fault-proxy` has it, and Python's kit doesn't start that.",
        "crash-points": "Python's reference links to the list of the points.",
    }
}
"""Why a kit doesn't have a command."""

ONLY_IN_PYTHON = ("configure", "copy-log-to", "explore", "*-async")
"""The methods that take Python objects, or share an event loop with the test."""

QUERIES = {"calls", "unmet", "timeline", "objects", "ready-file"}
"""The GET requests, which have no declaration."""

ROUTES = {
    "Outage.end": "end-outage",
    "Delay.end": "end-delay",
    "Failure.end": "end-failure",
    "check_faults": "unmet",
}
"""The routes that are not named after their methods in Python."""
ARGUMENTS = {"index": "member", "one": "member"}
"""The arguments that have a second name over HTTP, which Go uses."""
SELVES = {Held: "hold", Outage: "outage", Delay: "delay", Failure: "failure"}
"""The id arguments that replace these objects over HTTP."""

SERVER = "--data-dir=:memory: --control=127.0.0.1:0 --listen-client-urls=http://127.0.0.1:0 "
SERVER += "--listen-peer-urls=http://127.0.0.1:0"

Commands = dict[str, set[str]]
"""The names of the arguments of each command."""


def features(commands: Commands) -> set[str]:
    """Return the commands and their arguments."""
    return {*commands} | {
        f"{command}({ARGUMENTS.get(name, name)})" for command, names in commands.items() for name in names
    }


# -- Python


def python_members(owner: type) -> dict[str, object]:
    """Return the methods and properties that the reference offers to users."""
    hidden = " ".join(USED_BY_RUSD.get(base.__name__, "") for base in owner.__mro__).split()
    return {
        name: member for name, member in inspect.getmembers(owner) if name[0] != "_" and name not in hidden
    }


def route_of(owner: type, name: str) -> str:
    return ROUTES.get(f"{owner.__name__}.{name}") or ROUTES.get(name) or name.replace("_", "-")


def python_commands(kit: type) -> Commands:
    """Return the methods of ``Etcd`` or ``Cluster``, and of the objects that they return."""
    return {
        route_of(owner, name): {SELVES.get(owner), *list(inspect.signature(method).parameters)[1:]} - {None}
        for owner in (kit, Held, Outage, Delay, Failure)
        for name, method in python_members(owner).items()
        if inspect.isfunction(method)
    }


# -- HTTP


@attrs.frozen
class Api:
    """A control API.  It is sent only invalid requests, because its error messages list what is valid."""

    url: str
    token: str

    def refusal(self, route: str, arguments: dict[str, object]) -> str:
        headers = {"Authorization": f"Bearer {self.token}"}
        request = urllib.request.Request(f"{self.url}/{route}", json.dumps(arguments).encode(), headers)
        with pytest.raises(urllib.error.HTTPError) as refused:
            urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60)
        with refused.value as response:
            return json.load(response)["error"]

    def takes(self, route: str, argument: str) -> bool:
        return "must be of type" in self.refusal(route, {argument: {}})

    def commands(self) -> Commands:
        found = {}
        for method, route in re.findall(r"(GET|POST) /([\w-]+)", self.refusal("unknown", {})):
            names = (
                self.refusal(route, {"unknown": 1}).partition("valid arguments: ")[2]
                if method == "POST"
                else ""
            )
            found[route] = set(re.findall(r"\w+", names)) - {"none"}
        return found


@pytest.fixture(scope="module")
def apis() -> Iterator[dict[str, Api]]:
    """The control APIs of a plain server, of a cluster and of its member."""
    rusd = [sys.executable, "-m", "rusd"]
    options = {"stdout": subprocess.PIPE, "cwd": ROOT}
    with (
        started([*rusd, *SERVER.split(), "--ready-file=-"], **options) as server,
        started([*rusd, "cluster", "--members=1"], **options) as cluster,
    ):
        try:
            plain, whole = json.loads(server.stdout.readline()), json.loads(cluster.stdout.readline())
            yield {
                "server": Api(plain["control_url"], plain["control_token"]),
                "cluster": Api(whole["control_url"], whole["control_token"]),
                "member": Api(f"{whole['control_url']}/members/0", whole["control_token"]),
            }
        finally:
            server.kill()
            cluster.kill()


# -- Go

GO_FILES = go_source.files(GO_PACKAGE)
GO_FUNCTIONS = go_source.functions(GO_FILES)
GO_OPTIONS = {
    function.name: re.search(r'(?:option\(|given\[)"(\w+)"', function.body)[1]
    for function in GO_FUNCTIONS
    if function.results == "Option"
}
"""The argument that each option sets."""

_GO_REQUEST = re.compile(r'\.(?:command|hold|query|request)\((?:http\.\w+, )?(?:fmt\.Sprint\()?"([\w-]+)(.*)')


def options_of(method: go_source.Function) -> list[str]:
    """Return the options listed in a method's comment.  Go's types would let it take any."""
    listed = re.search(r"Options?:([^.]*)", method.comment)
    return re.findall(r"\[(\w+)\]", listed[1]) if listed else []


def go_commands(*receivers: str, name: str | None = None) -> Commands:
    """Return what the methods of these types send.  Requests to a second route only clean up."""
    found: Commands = {}
    for method in GO_FUNCTIONS:
        requests = _GO_REQUEST.findall(method.body)
        if requests and method.receiver in receivers and name in (None, method.name):
            first = requests[0][0]
            sent = " ".join(rest for route, rest in requests if route == first)
            options = {GO_OPTIONS[option] for option in options_of(method)}
            found.setdefault(first, set()).update(re.findall(r'"(\w+)": ', sent), options)
    return found


# -- Node and Java


def node_commands() -> Commands:
    files = node.helper_files(Path("rusd"), [])
    found: Commands = {}
    for name, route, named in re.findall(r"async (\w+)\(.*\n.*?'([\w-]+)', \[(.*?)\]", files["index.cjs"]):
        forms = " ".join(re.findall(rf"(?ms)^  {name}\((.*?)\): Promise", files["index.d.cts"]))
        names = re.findall(r"\w+", named) + re.findall(r"(?m)^    (?!encoding)(\w+)\?:", forms)
        found.setdefault(route, set()).update(re.sub("[A-Z]", r"_\g<0>", each).lower() for each in names)
    return found


def java_commands() -> Commands:
    files = java.Helper().helper_files(Path("/src/test/java/rusd"), [])
    found: Commands = {}
    for method in (files["Etcd.java"] + files["EtcdCluster.java"]).split("/**"):
        if request := re.search(r'file\(\)\.command\("([\w-]+)"(.*)', method):
            names = found.setdefault(request[1], set())
            names.update(re.findall(r'"(\w+)"', request[2]))
            for option in re.findall(r"Option#(\w+)", method):
                names.add(re.search(rf' {option}\(.*\n.*new Option\("(\w+)"', files["Option.java"])[1])
    return found


# -- the comparison


def declared(*targets: Target) -> set[str]:
    commands: Commands = {}
    for command in (command for target in targets for command in commands_for(target)):
        commands.setdefault(command.path[1:], set()).update(argument.name for argument in command.arguments)
    return features(commands)


def without(features_of_kit: set[str], *patterns: str) -> set[str]:
    return {
        feature
        for feature in features_of_kit
        if not any(fnmatchcase(feature.partition("(")[0], pattern) for pattern in (*patterns, *QUERIES))
        and not feature.endswith("(base64)")  # the helpers add it for binary keys
    }


@pytest.mark.parametrize(
    ("kit", "commands"),
    [
        ("Python", lambda: python_commands(Cluster) | {"leader": set()}),  # which is a property
        ("Go", lambda: go_commands("Cluster", "Etcd", "Hold", "Outage", "Delay", "Failure")),
        ("Node", node_commands),
        ("Java", java_commands),
    ],
)
def test_each_helper_has_the_declared_commands_and_arguments(kit: str, commands) -> None:
    wanted = without(declared(Target.CLUSTER, Target.MEMBER, Target.PROXY), *EXCEPTIONS.get(kit, ()))
    assert without(features(commands()), *ONLY_IN_PYTHON) == wanted


def test_a_single_server_has_the_commands_of_a_member() -> None:
    assert without(features(python_commands(Etcd)), *ONLY_IN_PYTHON) == declared(Target.MEMBER)
    assert features(go_commands("Etcd", "Hold", "Outage", "Delay", "Failure")) >= declared(Target.MEMBER)


@pytest.mark.parametrize("target", [Target.SERVER, Target.MEMBER, Target.CLUSTER])
def test_the_routes_are_the_declared_ones(target: Target, apis: dict[str, Api]) -> None:
    refused = ["stale-reads"] if target is Target.SERVER else []
    assert without(features(apis[target.name.lower()].commands()), *refused) == declared(target)


@pytest.mark.parametrize(("kit", "target"), [(Etcd, Target.MEMBER), (Cluster, Target.CLUSTER)])
def test_python_has_the_declared_defaults(kit: type, target: Target) -> None:
    defaults = {
        (route_of(owner, name), ARGUMENTS.get(each.name, each.name)): each.default
        for owner in (kit, Held, Outage, Delay, Failure)
        for name, method in python_members(owner).items()
        if inspect.isfunction(method)
        for each in inspect.signature(method).parameters.values()
    }
    for command in commands_for(target):
        for argument in (each for each in command.arguments if not each.is_required):
            default = defaults[command.path[1:], argument.name]
            assert (None if default == () else default) == argument.default, (command.name, argument.name)


def test_the_error_for_a_wrong_http_method_names_the_right_one(apis: dict[str, Api]) -> None:
    api = ApiClient(apis["cluster"].url, apis["cluster"].token)
    assert api("/members/0/compact") == (
        405,
        "/compact is a command, so use POST instead of GET; with curl, add -d '{}'",
    )
    assert api("/unmet", {}) == (405, "use GET for /unmet, not POST")
    assert api("/address-for", {"client": "a"}) == api("/address-for", {"name": "a"})


@pytest.mark.parametrize(("kit", "api_name"), [(Etcd, "server"), (Etcd, "member"), (Cluster, "cluster")])
def test_http_accepts_the_python_argument_names(kit: type, api_name: str, apis: dict[str, Api]) -> None:
    api = apis[api_name]
    routes = api.commands()
    given = [
        (route, name) for route, names in python_commands(kit).items() if route in routes for name in names
    ]
    assert given
    assert [(route, name) for route, name in given if not api.takes(route, name)] == []


@pytest.mark.parametrize(
    ("owner", "receivers"),
    [
        (Etcd, ["Etcd"]),
        (Cluster, ["Cluster", "Etcd"]),
        (Held, ["Hold"]),
        (Outage, ["Outage"]),
        (Delay, ["Delay"]),
        (Failure, ["Failure"]),
    ],
    ids=["Etcd", "Cluster", "Held", "Outage", "Delay", "Failure"],
)
def test_go_methods_are_named_after_the_python_ones(owner: type, receivers: list[str]) -> None:
    in_go, declared = go_commands(*receivers), go_source.exported(GO_FILES)
    names = [name for name in python_members(owner) if route_of(owner, name) in in_go and name not in ROUTES]
    assert names
    for name in names:
        spelled = name.title().replace("_", "")
        assert f"{receivers[0]}.{spelled}" in declared
        # It sends nothing itself if it only calls a longer form, as AddressFor does.
        assert set(go_commands(*receivers, name=spelled)) <= {route_of(owner, name)}


def test_each_go_option_is_listed_by_a_method() -> None:
    assert {option for method in GO_FUNCTIONS for option in options_of(method)} == set(GO_OPTIONS)


def test_a_go_method_lists_its_options_if_it_takes_any() -> None:
    takers = {(method.receiver, method.name) for method in GO_FUNCTIONS if "...Option" in method.parameters}
    assert {(method.receiver, method.name) for method in GO_FUNCTIONS if options_of(method)} == takers


def test_go_names_each_kind_of_outage_and_each_hint() -> None:
    constants = go_source.exported(GO_FILES).values()
    assert [kind for kind in outages.KINDS if f'= "{kind}"' not in constants] == []
    (ignore,) = (method for method in GO_FUNCTIONS if method.name == "IgnoreHint")
    assert re.findall(r'- "([\w-]+)":', ignore.comment) == list(hints.TEXTS)
