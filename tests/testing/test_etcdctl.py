"""``etcdctl`` in a user's command works with rusd's variables, with flags, and after another cluster."""

import os
import subprocess
from types import SimpleNamespace

import pytest

from rusd.explore.programs.actors import CommandActor
from rusd.testing.etcdctl import without_leftovers, write_wrapper

OURS = {"ETCDCTL_ENDPOINTS": "a,b", "ETCDCTL_USER": "root:it's", "ETCDCTL_CERT": "c"}


@pytest.mark.parametrize("are_exported", [True, False])
@pytest.mark.parametrize(
    ("line", "seen"),
    [
        ("get k", "a,b root:it's c"),
        ("--endpoints=x get k", "- root:it's c"),
        ("get k --user guest --cert=d", "a,b - -"),
        ("put -- --user --endpoints", "a,b root:it's c"),
        ("get --cacert=x --keys-only", "a,b root:it's c"),
        ("snapshot --debug save file", "a root:it's c"),
        ("snapshot save snapshot", "a root:it's c"),
        ("snapshot save --endpoints b file", "- root:it's c"),
    ],
)
def test_a_flag_replaces_its_variable(line, seen, are_exported, tmp_path, monkeypatch) -> None:
    real = tmp_path / "the real" / "etcdctl"
    real.parent.mkdir()
    real.write_text('#!/bin/sh\necho ${ETCDCTL_ENDPOINTS--} ${ETCDCTL_USER--} ${ETCDCTL_CERT--} "$@"')
    real.chmod(0o755)
    monkeypatch.setenv("PATH", str(real.parent))
    write_wrapper(tmp_path, OURS, are_exported=are_exported)
    command = [tmp_path / "etcdctl", *line.split()]
    assert subprocess.check_output(command, env=OURS if are_exported else {}, text=True) == f"{seen} {line}\n"


def test_an_explorer_actor_has_a_wrapper_until_it_is_stopped(tmp_path, monkeypatch) -> None:
    (tmp_path / "etcdctl").write_text('#!/bin/sh\necho "${ETCDCTL_ENDPOINTS--}"')
    (tmp_path / "etcdctl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    actor = CommandActor("a", "etcdctl get k; etcdctl --endpoints=x get k; command -v etcdctl", {})
    actor.start(SimpleNamespace(env=OURS))
    actor.wait(60)
    actor.stop()
    *seen, wrapper = actor.output.last_lines()
    assert seen == ["a,b", "-"]
    assert not os.path.exists(os.path.dirname(wrapper))


def test_without_an_etcdctl_there_is_no_wrapper(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    write_wrapper(tmp_path, OURS)
    assert not os.listdir(tmp_path)


@pytest.mark.parametrize(
    ("values", "stay"),
    [
        ({"CACERT": "/gone"}, False),
        ({"CERT": __file__, "KEY": "/gone"}, False),
        ({"DISCOVERY_SRV": "cluster.invalid", "API": "2", "PASSWORD": "old"}, False),
        ({"CACERT": __file__, "CERT": __file__, "KEY": __file__, "API": "3", "WRITE_OUT": "json"}, True),
    ],
)
def test_an_inherited_variable_is_removed_only_if_it_cannot_work(values, stay) -> None:
    caller = {f"ETCDCTL_{name}": value for name, value in values.items()}
    ours = {"ETCDCTL_ENDPOINTS": "a", "ETCDCTL_USER": "root:new"}
    assert without_leftovers(caller, ours) == (caller if stay else {})
    assert without_leftovers(caller, {}) == caller
