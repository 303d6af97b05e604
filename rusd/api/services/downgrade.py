"""``Maintenance/Downgrade``, which prepares a cluster to run the previous minor version.

Once a downgrade is enabled, the leader lowers the cluster version
(:mod:`rusd.server.background.cluster_version`).  The members can then be replaced by older servers, one at a
time.  Rules and messages match etcd's (``server/etcdserver/v3_server.go`` and ``version/downgrade.go``).
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from etcdpb import rpc_pb2
from rusd.api.services import errors
from rusd.api.services.etcd_bugs import EtcdBug
from rusd.rpc.grpc import StatusError
from rusd.store.state import RequestKind
from rusd.version import downgrade_target, parse_version, short
lazy from rusd.api.services.context import Context


class Downgrade:
    """Validates, enables and cancels the cluster's downgrade.  Methods raise :class:`StatusError`."""

    def __init__(self, context: Context) -> None:
        self._replica = context.replica
        self._machine = context.machine
        self._log = context.log
        self._etcd_bugs = context.etcd_bugs

    async def answer(
        self, request: rpc_pb2.DowngradeRequest, check: Callable[[], None] = lambda: None
    ) -> rpc_pb2.DowngradeResponse:
        """Handle a downgrade request.  The response has the cluster version, but no header.

        ``check`` is called once this member has caught up, and may raise an error to refuse the request.
        """
        match request.action:
            case rpc_pb2.DowngradeRequest.VALIDATE:
                version = self._machine.cluster_version
                await self._validate(_target(request.version), check)
                return rpc_pb2.DowngradeResponse(version=short(version))
            case rpc_pb2.DowngradeRequest.ENABLE:
                await self._enable(request.version, check)
            case rpc_pb2.DowngradeRequest.CANCEL:
                await self._cancel(check)
            case _:
                raise errors.UNKNOWN_METHOD()
        return rpc_pb2.DowngradeResponse(version=short(self._machine.cluster_version))

    async def is_enabled(self) -> bool:
        """Return whether a downgrade is enabled.  This is a linearizable read."""
        await self._catch_up()
        return bool(self._machine.downgrade_target)

    async def _validate(self, target: str, check: Callable[[], None]) -> None:
        """Raise an error if a downgrade to ``target`` can't be enabled."""
        if not self._machine.cluster_version:
            raise errors.NO_CLUSTER_VERSION()
        is_enabled = await self.is_enabled()
        check()
        if target != downgrade_target(self._machine.cluster_version):
            raise errors.INVALID_DOWNGRADE_TARGET()
        if is_enabled:
            raise errors.DOWNGRADE_IN_PROGRESS()

    async def _enable(self, version: str, check: Callable[[], None]) -> None:
        try:
            target = _target(version)
            await self._validate(target, check)
            await self._propose(rpc_pb2.DowngradeInfo(enabled=True, targetVersion=target))
        except StatusError as error:
            self._log.warn("reject downgrade request", error=error.message)
            raise

    async def _cancel(self, check: Callable[[], None]) -> None:
        """Cancel the downgrade.  As in etcd, it is not an error if none is enabled."""
        with self._cancelling():
            is_enabled = await self.is_enabled()
        check()
        if not is_enabled:
            self._log.warn("failed to cancel downgrade", error="etcdserver: no inflight downgrade job")
            return
        with self._cancelling():
            await self._propose(rpc_pb2.DowngradeInfo())

    @contextmanager
    def _cancelling(self) -> Iterator[None]:
        """Log and re-raise a :class:`StatusError` from cancelling a downgrade, which etcd would hide."""
        try:
            yield
        except StatusError as error:
            self._log.warn("failed to cancel downgrade", error=error.message)
            self._etcd_bugs.avoided(EtcdBug.FAILED_CANCEL)
            raise

    async def _catch_up(self) -> None:
        try:
            await self._replica.wait_linearizable()
        except errors.REFUSALS as error:
            raise errors.from_state(error) from error

    async def _propose(self, info: rpc_pb2.DowngradeInfo) -> None:
        try:
            await self._replica.propose_and_wait(RequestKind.DOWNGRADE, info)
        except errors.REFUSALS as error:
            raise errors.from_state(error) from error


def _target(text: str) -> str:
    """Convert a version like "3.6.1", or "3.6", to a cluster version like "3.6.0"."""
    version = parse_version(text) or parse_version(text + ".0")
    if version is None:
        raise errors.WRONG_DOWNGRADE_FORMAT()
    return f"{version[0]}.{version[1]}.0"
