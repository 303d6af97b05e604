"""Connects test servers, clusters and the proxy to the control API."""

from functools import partial

import trio

import rusd
from rusd.base.logs import make_logger
from rusd.control.api import ControlPort
from rusd.control.commands import commands_for
from rusd.control.declarations import Target
from rusd.control.routes import Command, CommandRoutes, Routes
from rusd.environment import LogOutputs, real_environment


def private_port() -> ControlPort:
    """Return a control API on a free loopback port, with a random token.  It prints nothing."""
    environment = real_environment(log_sink=LogOutputs([]))
    return ControlPort(":0", "", (), environment, make_logger(environment.log_sink, environment.clock))


async def start_control(nursery: trio.Nursery, port: ControlPort, routes: Routes | CommandRoutes) -> None:
    """Serve ``routes`` in ``nursery``.  Raises :class:`rusd.StartError` if the port can't be used."""
    try:
        await nursery.start(port.serve_control, routes, name="control API")
    except OSError as error:
        raise rusd.StartError(f"cannot listen on --control: {error}") from error


def control_variables(port: ControlPort) -> dict[str, str]:
    """Return the environment variables that hold the API's address and token, and the page's URL."""
    return {
        "RUSD_CONTROL_URL": port.url,
        "RUSD_CONTROL_TOKEN": port.token,
        "RUSD_TIMELINE_URL": port.timeline_url,
    }


def forwarded(to: object, target: Target) -> dict[str, Command]:
    """Map the path of each ``by="target"`` command to the Python method of the same name on ``to``."""
    return {
        each.path: partial(_forward, to, each.name) for each in commands_for(target) if each.by == "target"
    }


async def _forward(to: object, name: str, /, **arguments: object) -> object:
    """Call the method ``name`` of a cluster or member, or read the property with that name.

    This runs in a worker thread, because these methods and properties block until the event loop responds.
    """
    member = [arguments.pop("member")] if "member" in arguments else []  # named differently in Python

    def call() -> object:
        attribute = getattr(to, name)
        return attribute(*member, **arguments) if callable(attribute) else attribute

    try:
        # With Trio's shared thread limiter, long waits would block other clusters' commands.
        return await trio.to_thread.run_sync(call, abandon_on_cancel=True, limiter=trio.CapacityLimiter(1))
    except (IndexError, rusd.StartError) as error:
        raise ValueError(str(error)) from error
