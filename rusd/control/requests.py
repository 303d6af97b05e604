"""Access checks and command dispatch, shared by the control API and the lab's HTTP API.

Any web page that is open on the machine can send requests to localhost.  Every request therefore needs a
token, and cross-origin requests are rejected (:meth:`Guard.refusal`).
"""

import inspect
import ipaddress
import json
import math
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from hmac import compare_digest
from typing import Any, get_args, get_origin

from rusd.api.gateway.browsers import host_name
from rusd.api.responses import json_response
from rusd.control.calls import InconclusiveError
from rusd.rpc.net import HttpRequest, HttpResponse


class NeedsRusdError(ValueError):
    """A test asked a real etcd for something that only rusd can do.  The helpers skip such a test."""


class Guard:
    """Accepts only requests that carry ``token`` and are addressed to an IP address or one of ``hosts``.

    ``hosts`` are the names in ``--host-whitelist``, or None for a command without this flag.
    ``token_source`` appears in the error message, to tell the user where to find the token.
    """

    def __init__(self, token: str, hosts: Collection[str] | None, token_source: str) -> None:
        self._token = token
        self._hosts = frozenset(hosts or ()) | {"localhost"}
        self._host_advice = "use localhost" if hosts is None else "add it to --host-whitelist"
        self._token_source = token_source

    def refusal(self, request: HttpRequest) -> HttpResponse | None:
        """Return an error response if the request is cross-origin or has no valid token, otherwise None."""
        refusal = self.foreign_page_refusal(request)
        if refusal is not None:
            return refusal
        given = request.header(b"authorization") or b""
        if not compare_digest(given, f"Bearer {self._token}".encode()):
            text = f"send the header 'Authorization: Bearer TOKEN'; TOKEN is {self._token_source}"
            return error_response(401, text)
        return None

    def foreign_page_refusal(self, request: HttpRequest) -> HttpResponse | None:
        """Return an error response if the request comes from another site's web page, otherwise None.

        Such requests have an ``Origin`` header.  With DNS rebinding, a page can appear to be same-origin, but
        then ``Host`` is the site's name rather than an IP address.
        """
        authority = (request.header(b"host") or b"").decode(errors="replace")
        host = host_name(authority)
        if host not in self._hosts and not _is_ip_address(host):
            return error_response(421, f"the API does not accept the host name {host!r}; {self._host_advice}")
        origin = request.header(b"origin")
        if origin is not None and origin != f"http://{authority}".encode():
            return error_response(403, "the API rejects requests from other sites' web pages")
        return None


async def run_command(
    command: Callable[..., Any], body: bytes, refusals: tuple[type[Exception], ...] = (ValueError,)
) -> HttpResponse:
    """Call ``command`` with the arguments in the JSON object ``body``.

    The response contains the result, or the error message if the command raises one of ``refusals``.  A
    command can also return a complete HTTP response.
    """
    try:
        result = command(
            **read_arguments(inspect.signature(command, eval_str=True).parameters.values(), body)
        )
        if isinstance(result, Awaitable):
            result = await result
    except refusals as error:
        return refusal_response(error)
    if isinstance(result, HttpResponse):
        return result
    return json_response({} if result is None else {"result": result})


def read_arguments(
    accepted: Iterable[inspect.Parameter], body: bytes, aliases: Mapping[str, str] | None = None
) -> dict[str, Any]:
    """Parse the JSON object ``body`` into keyword arguments for the ``accepted`` parameters.

    A parameter ``from_`` is called ``from`` in JSON.  ``aliases`` maps alternative names to parameter names.
    Raises :class:`ValueError` if the body doesn't match the parameters.
    """
    try:
        given = json.loads(body or b"{}")
    except (ValueError, RecursionError) as error:
        raise ValueError(f"the body must be a JSON object: {error}") from None
    if not isinstance(given, dict):
        raise ValueError("the body must be a JSON object")  # noqa: TRY004 - the caller translates this
    parameters = {parameter.name.rstrip("_"): parameter for parameter in accepted}
    for alias, name in (aliases or {}).items():
        if alias in given:
            if name in given:
                raise ValueError(f"{alias!r} is an alias of {name!r}, so pass only one of them")
            given[name] = given.pop(alias)
    arguments = {}
    for name, value in given.items():
        if name not in parameters:
            known = ", ".join(parameters) or "none"
            raise ValueError(f"there is no argument {name!r}; valid arguments: {known}")
        wanted = parameters[name].annotation
        if not _fits(value, wanted):
            text = wanted.__name__ if isinstance(wanted, type) else str(wanted)
            raise ValueError(f"{name} must be of type {text}, not {value!r}")
        if wanted is float and not _is_finite(value):
            raise ValueError(f"{name} must be a finite number, not {value}")
        arguments[parameters[name].name] = value
    for name, parameter in parameters.items():
        if parameter.default is parameter.empty and name not in given:
            raise ValueError(f"the argument {name!r} is missing")
    return arguments


def _fits(value: object, wanted: Any) -> bool:
    """Return whether a JSON value matches the type annotation ``wanted``."""
    if get_origin(wanted) is list:
        return isinstance(value, list) and all(_fits(item, get_args(wanted)[0]) for item in value)
    if get_args(wanted):  # a union
        return any(_fits(value, choice) for choice in get_args(wanted))
    if isinstance(value, bool):
        return wanted is bool
    return isinstance(value, int | float if wanted is float else wanted)


def _is_finite(value: float) -> bool:
    """Return whether a JSON number is a finite float.  Python also parses NaN, 1e999 and huge integers."""
    try:
        return math.isfinite(value)
    except OverflowError:
        return False


def refusal_response(error: Exception) -> HttpResponse:
    """Return the response to a command that raised ``error``."""
    if isinstance(error, NeedsRusdError):
        return json_response({"error": str(error), "needs_rusd": True}, status=400)
    if isinstance(error, TimeoutError | InconclusiveError):
        kind = "timed_out" if isinstance(error, TimeoutError) else "inconclusive"
        return json_response({"error": str(error), kind: True}, status=400)
    return error_response(400, str(error))


def error_response(status: int, text: str, headers: Iterable[tuple[bytes, bytes]] = ()) -> HttpResponse:
    """Return an error as JSON: ``{"error": "…"}``."""
    valid = text.encode(errors="replace").decode()  # it may quote a lone surrogate from the request
    response = json_response({"error": valid}, status=status)
    return HttpResponse(status, [*response.headers, *headers], response.body)


def _is_ip_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host.strip("[]"))
    except ValueError:
        return False
    return True
