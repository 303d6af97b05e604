"""Counts how often each job or fault began while another job on the same member was between two steps."""

from collections import Counter, defaultdict
from collections.abc import Callable
from itertools import product

import trio

from rusd.store.mvcc import Compaction, Store
from tests.support.cluster import Machine
from tests.support.task_order import HOST

JOBS = (
    "compaction",
    "defragmentation",
    "writing a snapshot",
    "sending a snapshot",
    "receiving a snapshot",
    "backup",
    "hash",
    "large write",
    "large response",
    "streamed range",
    "watch catch-up",
)
EVENTS = ("installing a snapshot", "cancelled call", "kill", "power loss", "pause", "partition", "full disk")

IMPOSSIBLE = {
    # Entries are applied one at a time, and a compaction begins with its own entry.
    ("large write", "large write"),
    ("compaction", "large write"),
    # One lock lets a member write only one snapshot file at a time.
    *product(("writing a snapshot", "receiving a snapshot"), repeat=2),
}
"""Pairs of what begins and what is in progress."""

_BRIEF_JOBS = {"large write", "large response"}
"""These begin too often for the trace."""

_BY_TASK = {
    "snapshot stream": "backup",
    "hash call": "hash",
    "hashkv call": "hash",
    "range call": "large response",
    "txn call": "large response",
    "deleterange call": "large response",
    "leasetimetolive call": "large response",
    "rangestream stream": "streamed range",
}

Job = tuple[str, object]
"""The kind of a job, and something that distinguishes it from others of that kind."""

Pairs = Counter[tuple[str, str]]


class Reach:
    """Tracks the jobs of ``machines``.  Call :meth:`sample` between all iterations of the event loop."""

    def __init__(self, log: Callable[[str], None]) -> None:
        self._log = log
        self.pairs: Pairs = Counter()
        self.replaced: dict[Machine, list[Store]] = defaultdict(list)
        """The stores that snapshots have replaced in each machine's current server."""
        self._compactions: dict[Machine, list[Compaction]] = defaultdict(list)  # likewise
        self._late: set[Job] = set()  # the jobs that began while an installation was waiting for the disk
        self._stores: dict[Machine, tuple[object, Store]] = {}
        self._jobs: dict[Machine, set[Job]] = defaultdict(set)
        self._calls: dict[Machine, dict[trio.lowlevel.Task, str]] = defaultdict(dict)

    def jobs(self, machine: Machine) -> list[str]:
        """Return the kinds of the jobs that are between two steps on ``machine``."""
        return sorted({kind for kind, _ in self._jobs[machine]})

    def is_compacting(self, machine: Machine, revision: int) -> bool:
        """Return whether the last server of ``machine`` has an unfinished compaction up to ``revision``."""
        return any(job.revision <= revision and not job.done for job in self._compactions[machine])

    def note(self, event: str, machine: Machine) -> None:
        """Count one of :data:`EVENTS`."""
        self.pairs.update((event, kind) for kind in self.jobs(machine))

    def after_slice(self) -> None:
        """Note that the current task has made a step.  This is a server's ``after_slice`` callback."""
        task = trio.lowlevel.current_task()
        kind = _BY_TASK.get(task.name.partition(" of ")[0])
        if kind is not None and _serves_client(task):
            self._calls[HOST.get()][task] = kind

    def sample(self, machine: Machine) -> None:
        before = self._jobs[machine]
        now = self._jobs[machine] = self._current_jobs(machine) if machine.is_serving else set()
        if not machine.is_serving:
            return
        server, store = self._stores.get(machine, (None, None))
        self._stores[machine] = machine.server, machine.state.store
        if server is not machine.server:
            self.replaced[machine], self._compactions[machine] = [], []
        elif store is not machine.state.store:
            self.replaced[machine].append(store)
            self._log(
                f"{machine.name} has installed a snapshot, at revision {machine.state.store.current_revision}"
            )
            # The transfer that brought this snapshot doesn't count as another job.
            others = [job for job in before if job[0] != "receiving a snapshot" or job in self._late]
            self.pairs.update(("installing a snapshot", kind) for kind in {kind for kind, _ in others})
        if begun := now - before:
            if kinds := sorted({kind for kind, _ in begun} - {kind for kind, _ in before} - _BRIEF_JOBS):
                self._log(f"{machine.name} begins: {', '.join(kinds)}")
            ongoing = {kind for kind, _ in now & before}
            self.pairs.update((new, kind) for new, _ in begun for kind in ongoing)
            self._compactions[machine] += [job for kind, job in begun if kind == "compaction"]
            if machine.replica.core.installing is not None:
                self._late |= begun

    def _current_jobs(self, machine: Machine) -> set[Job]:
        components, calls = machine.components, self._calls[machine]
        replication, context = components.replication, components.context
        for task in [task for task in calls if task.coro.cr_frame is None]:
            del calls[task]
        jobs: set[Job] = {(kind, task) for task, kind in calls.items()}
        jobs.update([("compaction", job) for job in context.machine.store.compactions])
        jobs.update([("defragmentation", n) for n in range(components.services.maintenance.defragmenting)])
        jobs.update([("watch catch-up", stream) for stream in context.hub.streams if stream.reads_history])
        transfers, core = replication.transfers, replication.replica.core
        jobs.update([("sending a snapshot", to) for to, each in transfers.sent.items() if each.under_way])
        if not core.between_entries:
            jobs.add(("large write", core.applied_index))
        if (owner := replication.snapshotter.writing.statistics().owner) is not None:
            if any(each.under_way for each in transfers.received.values()):
                jobs.add(("receiving a snapshot", owner))
            elif owner.name == "write snapshots":
                jobs.add(("writing a snapshot", owner))
        return jobs


def _serves_client(task: trio.lowlevel.Task) -> bool:
    """Return whether ``task`` handles a client's call, and not a peer's."""
    while task.parent_nursery is not None and not task.name.startswith("clients at"):
        task = task.parent_nursery.parent_task
    return task.parent_nursery is not None


def unreached(pairs: Pairs) -> list[tuple[str, str]]:
    """Return the possible pairs that never occurred."""
    every = [(new, kind) for new in JOBS + EVENTS for kind in JOBS]
    return [pair for pair in every if not pairs[pair] and pair not in IMPOSSIBLE]


def table(pairs: Pairs) -> str:
    """Format the counts, with a row for what began, and a numbered column for the job in progress."""
    lines = [f"{'began during job':>24}" + "".join(f"{number + 1:8}" for number in range(len(JOBS)))]
    for number, new in enumerate(JOBS + EVENTS, 1):
        cells = [pairs[new, kind] or ("-" if (new, kind) in IMPOSSIBLE else 0) for kind in JOBS]
        lines.append(
            f"{number if new in JOBS else '':>2} {new:<21}" + "".join(f"{cell:>8}" for cell in cells)
        )
    return "\n".join(lines)
