"""Makes client calls to the cluster for the web page, over a real connection."""

from collections.abc import Callable
from typing import Any

import trio
from google.protobuf.message import Message

from etcdpb.reflection import message_class
from rusd.base.logs import make_logger
from rusd.control.methods import METHODS, path_of
from rusd.environment import Environment
from rusd.rpc.grpc import StatusError
from rusd.rpc.net import connect
from rusd.store.mvcc import nesting
from rusd.teaching.events.requests import describe_response
from rusd.teaching.lab.member import Member


class ClientCall:
    """A call to ``method``, such as ``KV/Put``, on ``member``."""

    def __init__(self, environment: Environment, member: Member, method: str, request: Message) -> None:
        self._environment = environment
        self._member = member
        self._method = method
        self._request = request
        self._done = trio.Event()
        self._response = ""
        self._error = ""

    async def run(self, report: Callable[[str, str], None]) -> None:
        """Make the call, and pass its outcome ("ok" or "failed") and its response or error to ``report``.

        Errors are not raised here, but by :meth:`wait`.
        """
        environment = self._environment
        log = make_logger(environment.log_sink, environment.clock)
        try:
            async with connect(environment, self._member.host, self._member.port, log) as client:
                payload = await client.unary(path_of(self._method), self._request.SerializeToString())
                response = nesting.parse(message_class(METHODS[self._method].output_type), payload)
                self._response = describe_response(response)
        except StatusError as error:
            self._error = error.message
        except OSError as error:
            self._error = f"the member can't be reached: {error.strerror or error}"
        finally:
            self._done.set()
        report("failed" if self._error else "ok", self._error or self._response)

    async def wait(self) -> dict[str, Any]:
        """Wait for the response.  Raises :class:`ValueError` with the error message if the call failed."""
        await self._done.wait()
        if self._error:
            raise ValueError(self._error)
        return {"answer": self._response}
