"""Builds all of a server's services, ready to be registered."""

from collections.abc import Awaitable, Callable

from rusd.api.services.abandoned_keys import AbandonedKeys
from rusd.api.services.auth import AuthService
from rusd.api.services.cluster import ClusterService
from rusd.api.services.context import Context
from rusd.api.services.election import ElectionService
from rusd.api.services.health import HealthService
from rusd.api.services.kv import KVService
from rusd.api.services.lease import LeaseService
from rusd.api.services.lock import LockService
from rusd.api.services.login_checks import LoginChecks
from rusd.api.services.maintenance import MaintenanceService
from rusd.api.services.recipes import Recipes
from rusd.api.services.remote import PeerHandler, answering
from rusd.api.services.snapshot_files import SnapshotFiles
from rusd.api.services.watch import WatchService
from rusd.rpc.grpc import Registry


class Services:
    """One instance of each service.

    ``progress_interval`` and ``minimum_ttl`` are in seconds.  ``strict_reconfiguration`` is
    ``--strict-reconfig-check``.  Defragmentation calls ``shrink_disk`` and awaits the result.  ``flush``
    writes the connections' buffered output to their sockets.
    """

    def __init__(
        self,
        context: Context,
        *,
        progress_interval: float,
        minimum_ttl: int,
        strict_reconfiguration: bool = True,
        snapshots: SnapshotFiles | None = None,
        shrink_disk: Callable[[], Awaitable[None] | None] = lambda: None,
        flush: Callable[[], None] = lambda: None,
    ) -> None:
        self.kv = KVService(context)
        self.watch = WatchService(context, progress_interval=progress_interval, flush=flush)
        self.lease = LeaseService(context, minimum_ttl=minimum_ttl)
        self.cluster = ClusterService(context, strict=strict_reconfiguration)
        self.maintenance = MaintenanceService(context, snapshots or SnapshotFiles(context), shrink_disk)
        self.abandoned_keys = AbandonedKeys(context)
        recipes = Recipes(context, self.kv, self.lease, self.abandoned_keys)
        self._login_checks = LoginChecks(context)
        self._all = (
            self.kv,
            self.watch,
            self.lease,
            self.cluster,
            self.maintenance,
            AuthService(context),
            HealthService(),
            LockService(recipes),
            ElectionService(recipes),
        )

    def register(self, registry: Registry) -> None:
        """Add every service's methods to ``registry``, which must be empty."""
        for service in self._all:
            service.register(registry)
        registry.wrap_handlers(self._login_checks.wrap, keep_shortcuts=True)

    def peer_methods(self) -> dict[str, PeerHandler]:
        """Return the methods that other members may call, keyed by name."""
        methods = self.lease.peer_methods() | self.cluster.peer_methods() | self.maintenance.peer_methods()
        methods |= self.abandoned_keys.peer_methods()
        return {name: answering(handler) for name, handler in methods.items()}
