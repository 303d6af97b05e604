"""One loss is one finding, and it hides nothing that it can't explain."""

import copy

import attrs

from chaos.checkers.judge import judge
from chaos.history import Hash, History, Operation, Run, Trouble, Unfinished
from chaos.model import Put, Range
from chaos.reports.report import headline
from tests.chaos.histories import ModelServer, changed


def write_and_lose(model: ModelServer, writes: int) -> None:
    """Acknowledge some writes to ``register/a``, and forget them."""
    store, revision = copy.deepcopy(model.store), model.revision
    for _ in range(writes):
        model.do(Put("register/a", f"lost at {model.now}"))
    model.store, model.revision = store, revision


def keep_writing(model: ModelServer, rounds: int) -> None:
    for _ in range(rounds):
        model.do(Put("register/b", f"{model.now}"))
        model.do(Range("register/a"))


def found(history: History) -> list[str]:
    return [one.rule for one in judge(history).to_show]


def test_a_loss_includes_its_consequences() -> None:
    model = ModelServer()
    write_and_lose(model, 5)
    keep_writing(model, 10)
    history = History([*model.history().records, Hash(2, 99.0, model.revision, 7, -1)])
    verdict = judge(history)
    assert ": 1 durability; " in verdict.line()
    assert "this can explain" in verdict.violations[0].text
    assert headline(history, verdict).startswith("All acknowledged writes were lost")


def test_losing_some_writes_is_not_reported_as_losing_all() -> None:
    model = ModelServer()
    keep_writing(model, 1)
    write_and_lose(model, 5)
    keep_writing(model, 1)
    assert headline(model.history(), judge(model.history())).startswith("An acknowledged write was lost")


def test_two_losses_are_two_findings() -> None:
    model = ModelServer()
    for _ in range(2):
        write_and_lose(model, 2)
        keep_writing(model, 4)
    assert found(model.history()) == ["durability", "durability"]


def test_a_member_that_continues_without_the_lost_writes_is_one_finding() -> None:
    ahead, behind = ModelServer(), ModelServer(now=5.5)
    keep_writing(ahead, 2)
    for number in range(5):
        ahead.now = behind.now + 1
        ahead.do(Put("register/a", f"ahead {number}"))
        behind.now = ahead.now + 1
        behind.do(Put("register/a", f"behind {number}"))
    others = [attrs.evolve(one, id=100 + one.id) for one in behind.operations]
    assert found(History([*ahead.history().records, *others])) == ["durability"]


def test_violations_that_a_loss_cannot_explain_stay_visible() -> None:
    model = ModelServer()
    model.do(Put("register/c", "1"))
    early = model.do(Range("register/c"))
    write_and_lose(model, 2)
    keep_writing(model, 4)
    late = model.do(Range("register/c"))
    for read in (early, late):
        wrong = attrs.evolve(read, answer=attrs.evolve(read.answer, results=((),)))
        assert set(found(changed(model.history(), read, wrong))) == {"durability", "linearizability"}
    exited = Trouble(99.0, "n0 exited", True, "exit")
    assert found(History([*model.history().records, exited])) == ["durability", "exit"]


def test_a_loss_that_is_not_proven_yet_hides_nothing() -> None:
    model = ModelServer()
    write_and_lose(model, 2)
    keep_writing(model, 1)
    without_events = [one for one in model.history().records if isinstance(one, Run | Operation)]
    assert set(found(History([*without_events, Unfinished("interrupted")]))) == {"linearizability"}
