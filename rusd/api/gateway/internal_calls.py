"""In-process calls from the gateway to the server's own gRPC methods."""

import trio

from rusd.rpc.net.local_call import LocalCalls
lazy from rusd.base.logs import Logger
lazy from rusd.environment import Environment
lazy from rusd.rpc.net import Server


class InternalCalls:
    """Calls the gRPC methods of ``server`` in-process, without a listener.

    These calls behave like any gRPC client's: they have the same limits, access control, learner restrictions
    and shutdown behaviour.
    """

    def __init__(self, server: Server, environment: Environment, log: Logger) -> None:
        assert server.registry is not None
        self.server = server
        self.calls = LocalCalls(
            server.registry,
            clock=environment.clock,
            log=log,
            budget=server.budget,
            max_receive_bytes=server.limits.max_receive_bytes,
            call_filter=server.call_filter,
            slow_calls=server.slow_calls,
        )

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled."""
        await self.calls.run(task_status)

    def end_leaderless(self) -> None:
        """End the streams that require a leader.  Called when there has been no leader for too long."""
        self.calls.end_leaderless()
        self.server.end_leaderless()

    async def drain(self, deadline: float) -> None:
        """Refuse new calls, and end open-ended ones such as watches.

        The HTTP connections wait for the remaining calls to finish.
        """
        self.calls.drain()
        await self.server.drain(deadline)
