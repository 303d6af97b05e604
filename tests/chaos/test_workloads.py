"""A seed determines the clients' requests, and the workloads pass every check on a correct server."""

import random

import pytest
import trio
from trio.testing import MockClock

from chaos.checkers.judge import judge
from chaos.clients.session import Session, pacing
from chaos.clients.watching import Watcher
from chaos.history import FAILED, FORBIDDEN, UNKNOWN
from chaos.model import Answer, Grant, KeepAlive, Request
from chaos.workloads import WORKLOADS, Workload
from tests.chaos.histories import ModelServer

SECONDS = 30.0


class ModelSession(Session):
    """A session with a correct server of its own; every tenth response is lost."""

    def __init__(self, model: ModelServer, interval: random.Random) -> None:
        self.process = 7
        self.model = model
        self.requests: list[Request] = []
        self._values = 0
        self._interval = pacing(interval, 0.2)
        self.root = self

    async def do(self, request: Request, note: str = "", timeout: float = 0) -> Answer | None:
        await trio.sleep(0.01)
        self.requests.append(request)
        self.model.now = max(self.model.now, trio.current_time())
        if note == FORBIDDEN:
            return self.model.do(request, note=note, outcome=FAILED, happens=False).answer
        ttl = request.ttl if isinstance(request, Grant) else 3 * isinstance(request, KeepAlive)
        outcome = UNKNOWN if len(self.requests) % 10 == 0 else "ok"
        return self.model.do(request, note=note, ttl=ttl, outcome=outcome).answer

    def watcher(self, *_: object, **__: object) -> Watcher:
        return _Idle()  # type: ignore[return-value]

    def move(self) -> None:
        pass


class _Idle:
    async def run(self) -> None:
        await trio.sleep_forever()


async def played(workload: Workload, seed: int) -> ModelSession:
    """Run one client for half a minute."""
    rng = random.Random(seed)
    session = ModelSession(ModelServer(), rng)
    with trio.move_on_after(SECONDS):
        await workload.play(session, rng)
    return session


@pytest.mark.parametrize("name", WORKLOADS)
async def test_a_seed_repeats_every_request(name: str, autojump_clock: MockClock) -> None:
    workload = WORKLOADS[name]
    first, again, other = [await played(workload, seed) for seed in (1, 1, 2)]
    assert len(first.requests) > 3
    assert first.requests == again.requests
    if name not in ("counter", "append", "watch"):  # these may not depend on the seed
        assert first.requests != other.requests


@pytest.mark.parametrize("name", [name for name in WORKLOADS if name not in ("lease", "lock")])
async def test_a_workload_passes_on_a_correct_server(name: str, autojump_clock: MockClock) -> None:
    session = await played(WORKLOADS[name], 3)
    assert judge(session.model.history()).violations == ()
