"""Elections: a term has one leader, and that leader has all committed entries."""

import trio

from .base import scenario
from .limits import NotReached
from .scene import EVERY_KEY, Scene
from .wires import between

MESSAGE_SECONDS = 0.2
"""How long to wait for a member to sync and send a message.

This is a fixed delay, because the member logs nothing that a scenario could wait for.
"""
ELECTION_SECONDS = 2.0
"""The longest time before a candidate requests votes again, with the default election timeout."""
CONNECTED = "peer became active"
CANDIDATE = r"became candidate at term (\d+)"


@scenario("a lagging member runs for leader first")
async def lagging_candidate(scene: Scene) -> None:
    """A voter must refuse a candidate whose log is shorter than its own."""
    leader, voter, lagging = scene.members
    await scene.kill(lagging)
    # A voter that knew about the commit would keep the write, hiding the fact that the wrong member won.
    await commit_secretly(scene, leader, voter)
    await scene.kill(leader, voter)
    scene.network.heal()
    await _runs_first(scene, lagging, voter)


async def commit_secretly(scene: Scene, leader: int, follower: int) -> int:
    """Get a write acknowledged with the help of ``follower``, which never learns that it is committed.

    The third member must be out of reach.  Returns the revision of the write.
    """

    async def release_response() -> None:
        await trio.sleep(MESSAGE_SECONDS)
        scene.network.cut((leader, follower))
        scene.network.heal((follower, leader))

    scene.network.hold((follower, leader))
    scene.soon(release_response)
    written = await scene.do(leader, scene.put())
    if written is None:
        raise NotReached(f"n{leader} did not acknowledge a write")
    return written.revision


@scenario("a member with a long but old log runs first", patient=[0])
async def outdated_candidate(scene: Scene) -> None:
    """A voter must refuse a candidate whose log ends with an older term, however long it is."""
    old, *others = scene.members
    scene.network.isolate(old)
    await scene.ask(old, [scene.put() for _ in range(12)])
    scene.require(await scene.leads(old), f"n{old} stepped down before it received the writes")
    await scene.write(await scene.leader(*others), scene.rng.randint(1, 3))
    await scene.kill(*scene.members)
    scene.network.heal()
    await _runs_first(scene, old, scene.rng.choice(others))


async def _runs_first(scene: Scene, candidate: int, voter: int) -> None:
    """Start two members in such a way that only ``candidate`` campaigns.  If it wins, send it a write."""
    logged = scene.log(candidate)
    scene.start(voter, patient=True)
    await scene.listening(voter)
    scene.start(candidate)
    await scene.until(lambda: logged("is starting a new election"), f"n{candidate} did not run for leader")
    await scene.until(lambda: logged(CONNECTED), f"n{candidate} did not connect to n{voter}")
    if not logged(f"(?s){CONNECTED}.*is starting a new election"):
        await trio.sleep(ELECTION_SECONDS)  # its first request was lost
    await trio.sleep(MESSAGE_SECONDS)
    await scene.ask(candidate, [scene.put()])
    await trio.sleep(MESSAGE_SECONDS)
    scene.reached()
    if logged("became leader"):
        await scene.write(candidate)


@scenario("two candidates request votes in the same term", patient=[1, 2])
async def two_candidates(scene: Scene) -> None:
    """A voter must vote only once per term."""
    voter, *candidates = scene.members
    one, other = candidates
    network, requests = scene.network, [(one, voter), (other, voter)]
    responses = [(voter, one), (voter, other)]
    # The leader transfers leadership to both followers, and hears back from neither.
    network.hold(*requests, *between([one], [other]))
    terms = [await _campaign(scene, voter, candidate) for candidate in candidates]
    scene.require(terms[0] == terms[1], "the candidates were in different terms")
    # The voter gets both requests before the winner can append anything.
    network.hold(*responses)
    await trio.sleep(MESSAGE_SECONDS)
    logged = scene.log(voter)
    network.heal(*requests)
    await scene.until(lambda: logged(f"became follower at term {terms[0]}"), f"n{voter} got no request")
    await trio.sleep(MESSAGE_SECONDS)
    network.heal(*responses)
    await scene.leader(one, other)
    async with trio.open_nursery() as nursery:
        for candidate in candidates:
            nursery.start_soon(scene.ask, candidate, [scene.put()])
    scene.reached()


@scenario("a voter restarts between a term's two vote requests", patient=[1, 2])
async def forgotten_vote(scene: Scene) -> None:
    """A voter must remember its term and its vote."""
    second, first, voter = scene.members
    network = scene.network
    # `first` wins because `voter` votes for it, but no other message from its term reaches any member.
    network.cut((first, second), (voter, second))
    network.hold((voter, first))
    voter_logged = scene.log(voter)
    term = await _campaign(scene, second, first)
    await scene.until(lambda: voter_logged(f"became follower at term {term}"), f"n{voter} got no request")
    await scene.kill(second)
    network.cut((first, voter))
    network.heal((voter, first))
    await scene.leader(first)
    network.isolate(first)
    scene.soon(scene.do, first, scene.put())
    await scene.kill(voter)
    network.heal((voter, second))
    scene.start(voter, patient=True)
    await scene.listening(voter)
    # A pre-vote would tell `second` that the term is taken.
    logged = scene.log(second)
    scene.start(second, flags=["--pre-vote=false", "--initial-election-tick-advance=false"])
    await scene.until(lambda: logged(CANDIDATE), f"n{second} did not run for leader")
    scene.require(logged(CANDIDATE)[0] == term, f"n{second} ran in a later term")
    await scene.write(second, 2)
    scene.reached()


async def _campaign(scene: Scene, leader: int, candidate: int) -> str:
    """Make ``candidate`` campaign, through a leadership transfer from ``leader``.  Return its term."""
    logged = scene.log(candidate)
    scene.soon(scene.offer_lead, leader, candidate)
    await scene.until(lambda: logged(CANDIDATE), f"n{candidate} did not run for leader", seconds=5)
    return str(logged(CANDIDATE)[0])


@scenario("two members lose contact with each other", members=2, patient=[0])
async def even_split(scene: Scene) -> None:
    """Half of the members are not a majority, either for a commit or for an election."""
    leader, follower = scene.members
    logged = scene.log(follower)
    scene.network.isolate(leader)
    await scene.ask(leader, [scene.put()])
    await scene.until(lambda: logged("is starting a new election"), f"n{follower} did not run for leader")
    await scene.ask(follower, [scene.put(), EVERY_KEY])
    scene.reached()


SCENARIOS = (lagging_candidate, outdated_candidate, two_candidates, forgotten_vote, even_split)
