"""A whole simulated cluster in one process: its hosts, network, clients and checkers.

Start reading the simulation here.  :class:`World` connects these modules:

* ``scheduler`` and ``network`` simulate time and message delivery.
* ``host`` is a machine, and ``process`` is one incarnation of a server on it.  ``parts`` and ``snapshots``
  replace the server's code that needs Trio.
* ``schedule`` generates requests and faults from a seed, and ``faults`` runs them.
* ``clients`` and ``watchers`` compare all responses with ``model``.
* ``safety``, with ``durable``, checks the ``properties`` after every step, and ``liveness`` at the end.
* ``mutants`` break rules on purpose, and ``trace`` explains a failure.
"""

from collections.abc import Sequence

import attrs

from etcdpb import rusd_pb2
from rusd.member.storage import StorageError
from rusd.raft import Entry, HardState, InvariantViolation, ReplicationLimits, bootstrap
from rusd.raft.errors import ContractError
from tests.simulation import properties
from tests.simulation.clients import Clients
from tests.simulation.coverage import Coverage
from tests.simulation.faults import Faults
from tests.simulation.host import SimulatedMachine
from tests.simulation.liveness import Liveness
from tests.simulation.model import Model
from tests.simulation.network import SimulatedNetwork
from tests.simulation.process import Process
from tests.simulation.properties import Violation
from tests.simulation.safety import Safety
from tests.simulation.schedule import ROUGH, Decision, Profile, draw
from tests.simulation.scheduler import Chance, Scheduler
from tests.simulation.trace import NullTrace, Trace
from tests.simulation.watchers import Watcher


@attrs.frozen(kw_only=True)
class Settings:
    """The settings of a cluster with ``size`` servers, of which the first ``voters`` are initial members."""

    size: int = 3
    voters: int = 3
    broken: type | None = None  # a subclass that replaces one part of each server
    pre_vote: bool = True
    check_quorum: bool = True
    election_ticks: int = 6
    tick_milliseconds: int = 100
    log_limit: int = 20
    snapshot_count: int = 30
    watch_deliveries: int = 30

    def class_of(self, part: type) -> type:
        """Return the class that the servers use for ``part``."""
        return self.broken if self.broken is not None and issubclass(self.broken, part) else part

    @property
    def is_quiet(self) -> bool:
        """Whether a healthy leader is guaranteed to stay, which needs both PreVote and CheckQuorum."""
        return self.pre_vote and self.check_quorum

    @property
    def election_seconds(self) -> float:
        """The shortest election timeout."""
        return self.election_ticks * self.tick_milliseconds / 1000


class World:
    """One run of one schedule."""

    def __init__(self, seed: int, settings: Settings, *, traced: bool = False) -> None:
        self.settings = settings
        self.scheduler = Scheduler()
        self.trace = Trace(lambda: self.scheduler.now, settings.tick_milliseconds) if traced else NullTrace()
        self.chance = Chance(seed)
        self.coverage = Coverage()
        # Vary the size of an append, from one entry to many.
        append_bytes = self.chance.stream("limits").choice((1, 100, 600, 5000))
        self.limits = ReplicationLimits(
            append_bytes=append_bytes, inflight_messages=6, inflight_bytes=4000, uncommitted_bytes=20_000
        )
        self.model = Model()
        self.safety = Safety(self.model, self.coverage)
        self.network = SimulatedNetwork(self.scheduler, self.chance, self.coverage, self.trace, self._deliver)
        self.clients = Clients(self)
        self.watchers: list[Watcher] = []
        self.safety.on_revoked = self._revoked
        self.hosts = {me: SimulatedMachine(self, me) for me in range(1, settings.size + 1)}

    def run(self, decisions: Sequence[Decision], *, seconds: int) -> None:
        """Run ``decisions`` for ``seconds``, then end all faults and check that the cluster recovers.

        Raises :class:`Violation`.
        """
        faults = Faults(self)
        try:
            for host in self.hosts.values():
                host.start()
            for decision in decisions:
                self.scheduler.after(decision.at, lambda decision=decision: faults.do(decision))  # type: ignore[misc]
            self.scheduler.run_until(seconds * 1000)
            faults.end()
            Liveness(self, faults).check()
        except Violation:
            raise
        except (AssertionError, InvariantViolation, ContractError) as error:
            raise Violation(properties.INVARIANTS, f"{type(error).__name__}: {error}") from error
        except (StorageError, FileNotFoundError) as error:
            raise Violation(properties.DURABILITY, f"{type(error).__name__}: {error}") from error

    # -- queries ----------------------------------------------------------------------

    def processes(self) -> list[Process]:
        """Return the running processes."""
        return [host.process for host in self.hosts.values() if host.process is not None]

    def leaders(self) -> list[Process]:
        """Return all processes that believe that they lead, highest term first."""
        leaders = [process for process in self.processes() if process.leads]
        return sorted(leaders, key=lambda process: -process.node.term)

    # -- services for the hosts ---------------------------------------------------------

    def founding(self, me: int) -> tuple[HardState, list[Entry]]:
        """Return a new server's initial state: the bootstrap entries, or nothing if it joins later."""
        if me > self.settings.voters:
            return HardState(), []
        members = [
            (
                member,
                rusd_pb2.ConfigurationChange(
                    type=rusd_pb2.ConfigurationChange.ADD_MEMBER, member=rusd_pb2.Member(id=member)
                ).SerializeToString(),
            )
            for member in range(1, self.settings.voters + 1)
        ]
        return bootstrap(members)

    def sync_delay(self, host: int) -> int:
        """Return how long the next sync takes on ``host``, in milliseconds."""
        return self.chance.stream(f"disk {host}").randint(1, 12) + self.hosts[host].slow_disk_by

    # -- callbacks ------------------------------------------------------------------------

    def _deliver(self, to: int, payload: object, number: int) -> None:
        process = self.hosts[to].process
        if process is None:
            self.trace.lost(number)
        else:
            process.handle(lambda: self._receive(process, payload, number))

    def _receive(self, process: Process, payload: object, number: int) -> None:
        self.trace.arrived(process, payload, number)
        process.receive(payload)

    def _revoked(self, lease: int, expired: bool) -> None:
        if expired:
            self.clients.expired(lease)
        else:
            self.clients.revoked(lease)


def spare_hosts(profile: Profile) -> int:
    """Return the number of extra servers that can join the cluster under this profile."""
    return 3 if profile.changes or profile.torn_changes else 0


def simulate(
    seed: int,
    settings: Settings | None = None,
    profile: Profile = ROUGH,
    decisions: Sequence[Decision] | None = None,
) -> World:
    """Run the schedule of ``seed``, or ``decisions`` with the small delays of ``seed``.

    Raises :class:`Violation`.
    """
    settings = settings or Settings()
    world = World(seed, settings)
    if decisions is None:
        decisions = draw(seed, settings.size, profile)
    world.run(decisions, seconds=profile.seconds)
    return world
