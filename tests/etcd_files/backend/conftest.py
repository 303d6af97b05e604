"""A snapshot from etcd 3.7.4, and helpers that load and save snapshots."""

from pathlib import Path

import pytest

from rusd.base.steps import ENDLESS, finish
from rusd.etcd_files import backend
from rusd.etcd_files.backend import Backend
from rusd.etcd_files.bbolt import Database, Writer
from rusd.store.state import StateMachine
from rusd.store.state import snapshot as state_snapshot

SAMPLE = Path(__file__).with_name("etcd-3.7.4.db")
HASH_BYTES = 32


@pytest.fixture(scope="session")
def sample() -> bytes:
    """A snapshot that etcd 3.7.4 wrote, without its hash at the end.

    It has puts, deletes, a transaction, a compaction, leases, users, roles and a large value.
    """
    return SAMPLE.read_bytes()[:-HASH_BYTES]


def buckets(content: bytes) -> dict[bytes, dict[bytes, bytes]]:
    return {name: dict(bucket) for name, bucket in Database(content).buckets.items()}


def load(content: bytes, *, bump_revision: int = 0) -> StateMachine:
    """Return the state in an etcd database file."""
    machine = StateMachine()
    backend.load(machine, Backend(Database(content)), bump_revision=bump_revision)
    machine.check()
    return machine


def save(machine: StateMachine, *, storage_version: str = "3.7.0") -> bytes:
    """Return a state as an etcd database file."""
    members = machine.members.all()
    voters = [member.id for member in members if not member.is_learner]
    learners = [member.id for member in members if member.is_learner]
    state = state_snapshot.cut(machine, 9, 2, voters, learners)
    writer = Writer()
    finish(backend.write_steps(writer, state, storage_version, ENDLESS))
    state.close()
    return writer.finish() + b"".join(writer.take())


def history_hash(machine: StateMachine, revision: int = 0) -> int:
    """Return the HashKV."""
    job = machine.store.hash_kv(revision)
    while not job.step():
        pass
    assert job.result is not None
    return job.result.hash
