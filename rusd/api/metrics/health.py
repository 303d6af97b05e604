"""The health checks: ``/health``, ``/livez`` and ``/readyz``.

``/health`` is etcd's original check and responds in JSON.  The other two follow Kubernetes conventions.  Each
is a list of named checks: ``/readyz/linearizable_read`` runs a single one,
``/readyz?exclude=linearizable_read`` runs all the others, and ``/readyz?verbose`` shows the result of each.
"""

import json
from collections.abc import Awaitable, Callable
from urllib.parse import parse_qs

from rusd.api.responses import NOSNIFF, TEXT, method_not_allowed, not_found
from rusd.api.services.errors import from_state
from rusd.member.replica import Replica, ReplicaError, RequestTimeoutError
from rusd.rpc.net import HttpRequest, HttpResponse
from rusd.store.state import CORRUPT, NOSPACE, StateMachine, alarm_name
lazy from rusd.base.logs import Logger

Check = Callable[[], Awaitable[None]]


class CheckFailedError(Exception):
    """A health check failed; the message gives the reason."""


class Health:
    """The HTTP handler for the health checks.  Other paths return 404.  Failures are written to ``log``."""

    def __init__(
        self, replica: Replica, machine: StateMachine, member_id: int, log: Logger | None = None
    ) -> None:
        self._log = log
        self._member_id = member_id
        self._replica = replica
        self._machine = machine
        self.successes = 0
        self.failures = 0
        """How many ``/health`` checks have failed.  ``successes`` counts the ones that passed."""
        self.results: dict[tuple[str, str, bool], int] = {}
        """How often each ``/livez`` and ``/readyz`` check passed or failed, by path, check and result."""
        self.last_results: dict[tuple[str, str], bool] = {}
        self._livez: dict[str, Check] = {"serializable_read": self._serializable_read}
        self._readyz: dict[str, Check] = {
            "data_corruption": self._data_corruption,
            "serializable_read": self._serializable_read,
            "linearizable_read": self._linearizable_read,
            "non_learner": self._non_learner,
        }

    async def __call__(self, request: HttpRequest) -> HttpResponse:
        """Handle one HTTP request."""
        path = request.path
        endpoint, _, name = path.removeprefix("/").partition("/")
        checks = {"livez": self._livez, "readyz": self._readyz}.get(endpoint)
        if path != "/health" and (checks is None or path.endswith("/") or (name and name not in checks)):
            return not_found()
        if request.method != "GET":
            return method_not_allowed("GET")
        if checks is None:
            return await self._health(request.query)
        return await self._run(endpoint, checks, name, request.query)

    async def _health(self, query: str) -> HttpResponse:
        """Handle ``/health``: check for alarms, then for a leader, and then try a read."""
        options = parse_qs(query, keep_blank_values=True)
        serializable = options.get("serializable", [""])[0] == "true"
        reason = self._alarm(set(options.get("exclude", ())))
        if not reason and not serializable:
            reason = await self._why_unreadable()
        body = json.dumps(
            {"health": "false" if reason else "true", "reason": reason}, separators=(",", ":")
        ).encode()
        if reason:
            self.failures += 1
            self._warn("/health error", output=body, status_code=503)
            return HttpResponse(503, [TEXT, NOSNIFF], body + b"\n")
        self.successes += 1
        return HttpResponse(200, [TEXT], body)

    async def _run(self, endpoint: str, checks: dict[str, Check], name: str, query: str) -> HttpResponse:
        """Run the check called ``name``.  If ``name`` is empty, run every check not excluded by ``query``."""
        options = parse_qs(query, keep_blank_values=True)
        excluded = set(options.get("exclude", ()))
        if name:
            chosen = {name: checks[name]}
        else:
            chosen = {each: check for each, check in checks.items() if each not in excluded}
        lines: list[str] = []
        all_good = True
        for check_name, check in chosen.items():
            reason = ""
            try:
                await check()
            except (CheckFailedError, ReplicaError) as error:
                reason = _text(error)
            is_good = not reason
            all_good &= is_good
            lines.append(f"[+]{check_name} ok\n" if is_good else f"[-]{check_name} failed: {reason}\n")
            self.last_results[endpoint, check_name] = is_good
            result = (endpoint, check_name, is_good)
            self.results[result] = self.results.get(result, 0) + 1
        shown = "".join(lines)
        if not all_good:
            if self._log is not None:
                path = f"/{endpoint}/{name}".removesuffix("/")
                self._log.error("Health check error", path=path, reason=shown, status_code=503)
            return HttpResponse(503, [TEXT, NOSNIFF], f"{shown}\n".encode())
        prefix = shown if "verbose" in options else ""
        return HttpResponse(200, [TEXT, NOSNIFF], f"{prefix}ok\n".encode())

    def _warn(self, message: str, **fields: object) -> None:
        if self._log is not None:
            self._log.warn(message, **fields)

    # -- the checks -----------------------------------------------------------------

    def _alarm(self, excluded: set[str]) -> str:
        for member, alarm in self._machine.alarms.active():
            if alarm_name(alarm) not in excluded:
                text = f"memberID:{member} alarm:{alarm_name(alarm)}"
                self._warn("serving /health false due to an alarm", alarm=text)
                return f"ALARM {alarm_name(alarm)}" if alarm in (NOSPACE, CORRUPT) else "ALARM UNKNOWN"
        return ""

    async def _why_unreadable(self) -> str:
        if self._replica.leader_id == 0:
            self._warn("serving /health false; no leader")
            return "RAFT NO LEADER"
        try:
            await self._replica.wait_linearizable()
        except ReplicaError as error:
            # In etcd, the check's own deadline expires first.
            text = "context deadline exceeded" if isinstance(error, RequestTimeoutError) else _text(error)
            self._warn("serving /health false; Range fails", error=text)
            return f"RANGE ERROR:{text}"
        return ""

    async def _data_corruption(self) -> None:
        if self._machine.alarms.corrupt:
            raise CheckFailedError("alarm activated: CORRUPT")

    async def _serializable_read(self) -> None:
        self._machine.store.range(b"\0", b"", limit=1)

    async def _linearizable_read(self) -> None:
        await self._replica.wait_linearizable()

    async def _non_learner(self) -> None:
        if self._machine.members.is_learner(self._member_id):
            raise CheckFailedError("not supported for learner")


def _text(error: Exception) -> str:
    """Return etcd's message for ``error``."""
    return from_state(error).message if isinstance(error, ReplicaError) else str(error)
