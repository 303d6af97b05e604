"""Generate the reference page for the control API, from :mod:`rusd.control.commands`."""

import json

from rusd.control.commands import GROUPS
from rusd.control.declarations import Argument, Command, Kind, Target
from scripts.markup import code, page, table

INTRODUCTION = """\
# The control API

This page lists the commands that a test can use to control a server. [The
guide](../testing/other-languages.md) shows how to send one.

The helpers have a method for each command, with the same arguments. For example, `/hold-events` is
`hold_events` in [Python](python/testing.md#class-member), `HoldEvents` in
[Go](../../rusdtest/README.md), and `holdEvents` in [Node](../testing/node.md) and
[Java](../testing/java.md). The Python reference has more details, and an example for each method.

A command applies to a plain server, a cluster, each member of a cluster, and the fault proxy, unless its
heading lists only some of these.

Keys and values are text. With `"base64": true`, they are base64 instead, both in the arguments and in
the result."""

RESULTS = """\
## Results

- An *address* has `url`, `endpoint`, `host` and `port`, the lists `urls` and `endpoints`, and etcdctl's
  variables in `env`.
- A *call* has its `method`, its `request` without passwords, and the name of its `client` if it has one.
  The request is in the format of etcd's JSON gateway.
- A *lease* has `id`, `ttl`, `granted_ttl`, `keys` and `client`. Its id is a decimal string, because
  JavaScript would round the number. An argument can be such a string or a number.
- A *watch* has `id`, `key`, `range_end`, `client`, and the number of `events` that it has received. Its id is
  for `/break-watches`, and is not etcd's watch id. `range_end` is empty for a single key.

## GET requests

| path | response |
|---|---|
| `/calls` | the list of all calls, or an error if the server has forgotten some |
| `/unmet` | a list that describes the faults that have hit nothing, or too few calls |
| `/timeline.txt`, `/timeline` | the timeline as text, or as JSON. `?values=true` adds the values of keys. |
| `/objects.txt` | the timeline [in Kubernetes' terms](../kubernetes.md#what-a-failed-test-shows) |
| `/ready-file` | a cluster's current ready file, which changes with its members |
| `/page` | the live [timeline page](../testing/timeline.md) |
| `/timeline.html` | that page as one file, which opens without a server |

`/page` needs no token, because it contains no data. Open it with the ready file's `timeline_url`, which has
the token in its fragment. The `POST /page/*` requests are private to the page, and may change in any release.

`/timeline.html` also shows the open watches, leases and active faults, so fetch it before you clean up after
a test. Its parameters are optional:

| parameter | meaning |
|---|---|
| `title=TEXT` | The page's title, such as the name of the test. |
| `values=true` | Include the values of keys. |
| `location=TEXT` | The file and line at which the test failed. |
| `failure=TEXT` | The failure's message. It may contain values, so it needs `values=true`. |
| `since=N` | Include only the timeline entries with a number greater than `N`. |"""

TARGETS = {
    Target.SERVER: "a plain server",
    Target.CLUSTER: "a cluster",
    Target.MEMBER: "a member",
    Target.PROXY: "the fault proxy",
}


def control_page() -> str:
    """Return the page."""
    parts = [INTRODUCTION]
    for heading, commands in GROUPS.items():
        parts.append(f"## {heading}")
        for command in commands:
            parts += _section(command)
    return page("rusd/control/commands.py", [*parts, RESULTS])


def _section(command: Command) -> list[str]:
    targets = [text for target, text in TARGETS.items() if target in command.targets]
    listed = " or ".join(filter(None, [", ".join(targets[:-1]), targets[-1]]))
    rows = [_row(argument) for argument in command.arguments]
    return [
        f"### `{command.path}`" + ("" if command.targets is Target.ALL else f" on {listed}"),
        command.about,
        table(("argument", "type", "default", "meaning"), rows) if rows else "",
        "" if command.result is Kind.NOTHING else f"Result: {command.result.value}.",
    ]


def _row(argument: Argument) -> tuple[str, ...]:
    default = "required" if argument.is_required else code(json.dumps(argument.default))
    about = argument.about.replace('"Lease/*"', '`"Lease/*"`')
    return code(argument.name, *argument.aliases), argument.kind.value, default, about
