"""Recognizes work that only a real Kubernetes cluster would finish.  Sans-IO.

envtest has no kubelet, garbage collector or built-in controllers.  A correct operator may wait forever for
one of these, so such a wait must not be reported as unfinished work.
"""

from collections import Counter
from collections.abc import Iterable, Sequence

from rusd.control.kubernetes import Object, name_of
from rusd.explore.envtest.history import KubeHistory, KubeStep, Writer
from rusd.explore.envtest.signature import Verb, owner_of

_KUBERNETES_FINALIZERS = (
    "orphan",
    "foregroundDeletion",
    "kubernetes.io/",
    "batch.kubernetes.io/",
    "service.kubernetes.io/",
    "resource.kubernetes.io/",
)


def is_being_deleted(content: Object | None) -> bool:
    """Return whether an object is halfway through deletion.  The API server deletes a Pod in two writes.

    If the request fails between them, the Pod remains until a kubelet or the garbage collector removes it.
    """
    metadata = content["metadata"] if content else {}
    return metadata.get("deletionGracePeriodSeconds") == 0 and not metadata.get("finalizers")


def awaited(history: KubeHistory, fault_free: KubeHistory, phase: int) -> str:
    """Describe what the controller may be waiting for a real cluster to do, or return "".

    Only the writes up to and including ``phase`` are considered.  A wait that also occurs in the fault-free
    run is ignored.
    """
    writes, usual = list(history.writes(phase)), list(fault_free.writes(phase))
    if content := _first_extra(_terminating(writes), _terminating(usual)):
        return f"{name_of(content)} is terminating, and only a real cluster would remove it"
    if content := _first_extra(_changed_after_status(writes), _changed_after_status(usual)):
        return f"{name_of(content)} changed after the test set its status, which only a cluster updates"
    return ""


def kinds_finalized(fault_free: Iterable[KubeHistory]) -> set[str]:
    """Return the kinds of objects that a controller deletes while their owner is terminating.

    The controller does not rely on the garbage collector for these, so one that outlives its owner is
    unfinished work.
    """
    kinds, terminating = set(), set()
    for write in (write for history in fault_free for write in history.writes()):
        if write.verb is not Verb.DELETE:
            continue
        if write.writer is not Writer.TEST and owner_of(write.content).get("uid", "") in terminating:
            kinds.add(write.kind)
        if write.new:
            terminating.add(write.new["metadata"].get("uid"))
    return kinds


def _terminating(writes: Iterable[KubeStep]) -> list[Object]:
    """Return the objects whose deletion is only waiting on Kubernetes, such as a PersistentVolumeClaim or a
    Job.
    """
    return [
        content
        for content in {write.key: write.new for write in writes}.values()
        if content and "deletionTimestamp" in content["metadata"]
        if all(name.startswith(_KUBERNETES_FINALIZERS) for name in content["metadata"].get("finalizers", ()))
    ]


def _changed_after_status(writes: Iterable[KubeStep]) -> list[Object]:
    """Return the objects that a controller created or changed after the test simulated a status update.

    Each kind is tracked separately, from the last time that the test set a status of that kind.  Example: a
    test stands in for the kubelet and marks a Pod as ready, and the controller then replaces the Pod.
    """
    since: dict[str, list[Object]] = {}
    for write in writes:
        if write.writer is Writer.TEST and write.signature.changes_status:
            since[write.kind] = []
        elif write.kind in since and (write.verb is Verb.CREATE or "spec" in write.signature.sections):
            since[write.kind] += [] if write.writer is Writer.TEST else [write.content]
    return [*contents for contents in since.values()]


def _first_extra(found: Sequence[Object], usual: Sequence[Object]) -> Object | None:
    """Return an object whose kind occurs more often in ``found`` than in ``usual``, or None.

    Kinds are compared because names may be random.
    """
    extra = Counter(each["kind"] for each in found) - Counter(each["kind"] for each in usual)
    return next((each for each in reversed(found) if each["kind"] in extra), None)
