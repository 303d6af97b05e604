"""The lab's hooks into a server's network, its Raft node and its client calls."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

import trio

from etcdpb import rpc_pb2
from rusd.control.methods import WATCH
from rusd.environment import Hooks
from rusd.rpc.grpc import Call, Code, HandlerKind, Method, PendingAnswer, StatusError
from rusd.rpc.grpc.call import RelayedAnswer
from rusd.teaching.lab.calls import Calls
from rusd.teaching.lab.watches import Watches
lazy from rusd.member.replica import Replica
lazy from rusd.member.replica.peers import Peers
lazy from rusd.raft import Node
lazy from rusd.teaching.lab.member import Member
lazy from rusd.teaching.lab.network import LabNetwork


class LabHooks(Hooks):
    """Hooks for one incarnation of ``member``.

    ``on_start`` is called when the replica starts.  ``observe`` is called after each change of its node.
    ``refusals`` maps unsupported methods, such as "Cluster/MemberAdd", to their error messages.
    """

    def __init__(
        self,
        member: Member,
        node_class: type[Node] | None,
        network: LabNetwork,
        calls: Calls,
        watches: Watches,
        *,
        on_start: Callable[[Member], None],
        observe: Callable[[Node], None],
        refusals: Mapping[str, str] | None = None,
    ) -> None:
        self._member = member
        self._node_class = node_class
        self._network = network
        self._calls = calls
        self._watches = watches
        self._on_start = on_start
        self._observe = observe
        self._refusals = refusals or {}

    def choose_node(self, node_class: type[Node]) -> type[Node]:
        return self._node_class or node_class

    def wrap_peers(self, replica: Replica, peers: Peers) -> Peers:
        return self._network.join(replica.member_id, replica, peers)

    def observe(self, replica: Replica) -> Callable[[], None] | None:
        self._member.started(replica)
        self._on_start(self._member)
        return partial(self._observe, replica.core.node)

    def wrap_handler(self, method: Method) -> Callable[..., Any]:
        name = method.path.rpartition(".")[2]
        match method.kind:
            case HandlerKind.INLINE if name == "Maintenance/Status" and self._member.hidden_entries:
                return partial(self._serve_inline, name, partial(self._shown_status, method.handler))
            case HandlerKind.INLINE:
                return partial(self._serve_inline, name, method.handler)
            case HandlerKind.TASK:
                return partial(self._serve_task, name, method.handler)
            case HandlerKind.STREAM if name == WATCH:
                return partial(self._watches.serve, self._member, method.handler)
        return method.handler

    def _shown_status(self, handler: Callable[..., bytes], call: Call, request: Any) -> bytes:
        """Respond to ``Status`` with the term and indexes that the page shows, instead of the replica's."""
        status = rpc_pb2.StatusResponse.FromString(handler(call, request))
        if (node := self._member.node) is not None:
            status.raftTerm = status.header.raft_term = node.term
            status.raftIndex, status.raftAppliedIndex = node.commit_index, node.applied_index
        return status.SerializeToString()

    def _serve_inline(self, name: str, handler: Callable[..., Any], call: Call, request: Any) -> Any:
        seen = self._calls.begin(self._member, call.peer, name, request)
        try:
            with self._calls.proposing(seen):
                response = handler(call, request)
        except StatusError as error:
            self._calls.fail(seen, error)
            raise
        if not isinstance(response, PendingAnswer) or response.settled:
            self._calls.end(seen, response.payload if isinstance(response, PendingAnswer) else response)
            return response
        outer = RelayedAnswer(response)
        response.on_settled = partial(self._settled, seen, outer)
        return outer

    def _settled(self, seen: Any, outer: PendingAnswer, inner: PendingAnswer) -> None:
        inner.on_settled = None  # breaks the reference cycle between the two responses
        if inner.error is not None:
            self._calls.fail(seen, inner.error)
            outer.fail(inner.error)
        elif inner.payload is not None:
            self._calls.end(seen, inner.payload)
            outer.settle(inner.payload)

    async def _serve_task(
        self, name: str, handler: Callable[..., Awaitable[bytes]], call: Call, request: Any
    ) -> bytes:
        seen = self._calls.begin(self._member, call.peer, name, request)
        try:
            if name in self._refusals:
                raise StatusError(Code.UNIMPLEMENTED, self._refusals[name])
            response = await handler(call, request)
        except StatusError as error:
            self._calls.fail(seen, error)
            raise
        except trio.Cancelled:
            self._calls.fail(seen, StatusError(Code.CANCELLED, "the call was cancelled"))
            raise
        self._calls.end(seen, response)
        return response
