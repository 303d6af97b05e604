"""If a bug would repeat a revision or skip a live delivery, the stream fails instead."""

import ast
from pathlib import Path

import pytest

import rusd.store.watch
from rusd.base.sizes import Sizes
from rusd.store.watch import WatchHub
from rusd.store.watch.responder import EventOrderError, Responder
from rusd.store.watch.watcher import Watcher, WatcherState
from tests.store.watch.conftest import World
from tests.store.watch.test_machine import interrupt_a_fall

KINDS = ["single", "transaction", "large", "batch"]


def write(world, kind):
    changes = [(b"k%d" % number, b"v", 0) for number in range({"transaction": 2, "large": 5}.get(kind, 1))]
    return world.write(changes, lambda: None)


def watching(kind):
    world = World(Sizes(many_events=3, queued_responses=0 if kind == "batch" else 100))
    client = world.client()
    watcher = client.stream.watchers[client.watch(b"k", b"l")]
    client.drain()
    client.stream.has_stalled = True
    return world, client, watcher


def test_only_one_method_moves_a_watcher():
    writers = {
        f"{path.stem}.{function.name}"
        for path in Path(rusd.store.watch.__file__).parent.glob("*.py")
        for function in ast.walk(ast.parse(path.read_text()))
        if isinstance(function, ast.FunctionDef)
        for node in ast.walk(function)
        if isinstance(node, ast.Attribute) and node.attr == "next" and isinstance(node.ctx, ast.Store)
    }
    assert writers == {"watcher.__init__", "responder._advance"}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("earlier", [0, 2])
def test_a_lost_delivery_is_not_skipped(kind, earlier):
    world, client, watcher = watching(kind)
    for _ in range(earlier):
        write(world, kind)
    watcher.last_hit = world.put(b"lost")
    for _ in range(2):
        write(world, kind)
    with pytest.raises(EventOrderError, match=f"follows revision {earlier + 2}"):
        client.drain()
    client.stream.close()
    world.hub.check()
    assert world.hub.pending_count == 0


@pytest.mark.parametrize("kind", KINDS[:3])
def test_a_delivery_is_not_sent_twice(kind, monkeypatch):
    world, client, watcher = watching(kind)
    watcher.next = write(world, kind) + 1  # as if it had read that revision from the history
    monkeypatch.setattr(Watcher, "needs", lambda *_: True)
    with pytest.raises(EventOrderError, match="is at revision 3"):
        client.drain()


def test_the_history_is_not_sent_twice(world):
    client = world.client()
    watch_id = client.watch(b"k", start_revision=world.put(b"k"))
    client.stream.watchers[watch_id].next += 1
    with pytest.raises(EventOrderError):
        client.drain()
    client.stream.close()
    world.hub.check()


@pytest.mark.parametrize("is_guarded", [True, False])
def test_the_model_finds_a_delivery_to_a_watcher_that_is_catching_up(monkeypatch, is_guarded):
    def needs(watcher, revision):
        return watcher.state is not WatcherState.CANCELLED and watcher.next <= revision

    def advance(_responder, watcher, _follows, _first, end, _events):
        watcher.next = end

    monkeypatch.setattr(Watcher, "needs", needs)
    monkeypatch.setattr(WatchHub, "check", lambda _hub: None)
    if not is_guarded:
        monkeypatch.setattr(Responder, "_advance", advance)
    with pytest.raises(EventOrderError if is_guarded else AssertionError):
        list(map(interrupt_a_fall, range(20)))
