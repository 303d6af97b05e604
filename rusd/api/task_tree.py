"""``/debug/tasks``: the tree of a server's nurseries and tasks, as text."""

from collections import Counter
from collections.abc import Iterator

import trio

from rusd.api.responses import method_not_allowed
from rusd.rpc.net import HttpHandler, HttpRequest, HttpResponse
from rusd.rpc.net.http import WebSocketResponse


class TaskTree:
    """An HTTP handler that shows a server's tasks, and passes other requests to ``routes``.

    ``owner`` is the task that opens the server's nursery.  Task names contain client addresses, so a server
    exposes this page only when configured to.
    """

    def __init__(self, routes: HttpHandler, owner: trio.lowlevel.Task, *, lines_per_turn: int = 500) -> None:
        self._routes = routes
        self._owner = owner
        self._lines_per_turn = lines_per_turn

    async def __call__(self, request: HttpRequest) -> HttpResponse | WebSocketResponse:
        """Handle one HTTP request."""
        if request.path != "/debug/tasks":
            return await self._routes(request)
        if request.method != "GET":
            return method_not_allowed("GET")
        lines = ["server\n"]
        for line in _draw([self._server_nursery()], ""):
            lines.append(line)
            if len(lines) % self._lines_per_turn == 0:
                await trio.lowlevel.checkpoint()
        return HttpResponse(200, [(b"Content-Type", b"text/plain; charset=utf-8")], "".join(lines).encode())

    def _server_nursery(self) -> trio.Nursery:
        """Return the owner's nursery that contains the current task.  The owner may run several servers."""
        nursery = trio.lowlevel.current_task().parent_nursery
        while nursery is not None and nursery.parent_task is not self._owner:
            nursery = nursery.parent_task.parent_nursery
        assert nursery is not None
        return nursery


def _draw(nurseries: list[trio.Nursery], indent: str) -> Iterator[str]:
    """Yield a line for each task in ``nurseries``, with its child tasks indented below it.

    Childless tasks with the same name share a line, because a connection can have thousands of calls.
    """
    tasks = [*nursery.child_tasks for nursery in nurseries]
    leaves = Counter(task.name for task in tasks if not task.child_nurseries)
    rows = [(task.name, task.child_nurseries) for task in tasks if task.child_nurseries]
    rows += [(name if count == 1 else f"{name} ({count} tasks)", []) for name, count in leaves.items()]
    rows.sort(key=lambda row: row[0].lower())
    for number, (name, children) in enumerate(rows, 1):
        is_last = number == len(rows)
        yield f"{indent}{'└─' if is_last else '├─'} {name}\n"
        yield from _draw(children, indent + ("   " if is_last else "│  "))
