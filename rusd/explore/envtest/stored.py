"""Tracks the objects in etcd, and decodes the API server's requests into changes to them."""

import trio

from rusd.control import Control, find_error
from rusd.control.holds import HeldCall
from rusd.control.kubernetes import decode, resource_of
from rusd.explore.envtest.history import KubeStep
from rusd.explore.envtest.plan import KubeFault
from rusd.explore.envtest.signature import Verb, verb_of

IGNORED = frozenset(
    """
    events leases masterleases peerserverleases health ranges ipaddresses servicecidrs flowschemas
    prioritylevelconfigurations apiregistration.k8s.io/apiservices
    apiextensions.k8s.io/customresourcedefinitions
    """.split()  # noqa: SIM905
)
"""The API server's internal resources, and those that controllers write only as a side effect."""

TIMED_OUT = "request timed out"


class StoredObjects:
    """The current revision and value of each key.  Hold the ``one_write`` lock while changing them."""

    def __init__(self, control: Control) -> None:
        self._control = control
        self._stored: dict[str, tuple[int, bytes]] = {}
        self.one_write = trio.Lock()

    def __contains__(self, key: str) -> bool:
        return key in self._stored

    def revision(self) -> int:
        """Return the highest revision of any stored key."""
        return max((revision for revision, _ in self._stored.values()), default=1)

    def change_by(self, held: HeldCall, time: float) -> KubeStep | None:
        """Return the change a call will make, or None if it doesn't affect any relevant object.

        The verb is ``UNREADABLE`` if the object can't be decoded.
        """
        request = held.call.request
        if held.call != "KV/Txn" or not (request.compare and request.success):
            return None
        key = request.compare[0].key.decode(errors="replace")
        revision, value = self._stored.get(key, (0, b""))
        if resource_of(key) in IGNORED:
            return None
        old, new = decode(value), decode(written := request.success[0].request_put.value)
        if written and new is None:
            return KubeStep(time, Verb.UNREADABLE, resource_of(key))
        if request.compare[0].mod_revision != revision or not (old or new):
            return None
        return KubeStep(time, verb_of(old, new), resource_of(key), key, old, new)

    async def apply(self, held: HeldCall, write: KubeStep, may_respond: trio.Event | None = None) -> None:
        """Release a held call, so that its write is applied.

        If the ``may_respond`` event is given, the response is withheld until that event is set.
        """
        error = find_error(TIMED_OUT) if write.fault is KubeFault.APPLIED else None
        held.release(error=error, applied=bool(error), answer_after=may_respond)
        await held.wait_settled()
        if not write.new:
            del self._stored[write.key]
        elif held.entry.applied:
            self._stored[write.key] = held.entry.revision, held.call.request.success[0].request_put.value

    async def write_again(self, key: str) -> None:
        """Rewrite an object unchanged, as another client might, which gives it a new revision."""
        _, value = self._stored[key]
        self._stored[key] = await self._control.data.put(key, value), value
