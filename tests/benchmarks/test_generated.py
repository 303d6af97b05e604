"""The generated loads cover all pairs, can be run by name, and check their responses."""

from itertools import combinations

import attrs
import pytest

from benchmarks.bench import Bench
from benchmarks.generated import __main__ as command
from benchmarks.generated.calls import KINDS
from benchmarks.generated.choices import OPTIONS, Load
from benchmarks.generated.data import Data
from benchmarks.generated.measuring import cpu_seconds
from benchmarks.generator import build
from benchmarks.servers import BenchmarkError, rusd
from tests.support.tools import etcd_binary, program


@pytest.fixture(scope="module")
def bench(tmp_path_factory):
    program("go")
    folder = tmp_path_factory.mktemp("generated")
    return Bench(build(folder), folder)


@pytest.mark.full
@pytest.mark.parametrize("seed", [0, 1])
def test_a_few_loads_cover_every_possible_pair(seed):
    loads = command.choose_loads([], seed)
    small = [frozenset(some) for size in range(4) for some in combinations(OPTIONS, size)]
    loads_of_calls = [(Load(call, options), kind) for call, kind in KINDS.items() for options in small]
    possible = [load for load, kind in loads_of_calls if load.is_possible(kind.unsupported)]
    assert set().union(*map(Load.pairs, loads)) == set().union(*map(Load.pairs, possible))
    assert len(loads) < 4 * len(KINDS)
    assert [Load.parse(str(load)) for load in loads] == loads


@pytest.mark.parametrize(
    ("name", "error"),
    [
        ("fetch", "unknown call 'fetch'"),
        ("get+fast", "unknown option 'fast'"),
        ("put+old-revision", "can't have"),
    ],
)
def test_a_wrong_name_is_explained(name, error, capsys):
    assert command.main([name]) == 1
    assert error in capsys.readouterr().err


@pytest.mark.full
@pytest.mark.parametrize("name", ["list+json", "list", "watch-range+json", "watch-range"])
def test_a_response_with_too_many_keys_fails_the_load(name, bench, monkeypatch):
    load = Load.parse(name + "+many-keys+old-revision")
    kind = KINDS[load.call]

    def stages(data):
        first, *rest = kind.stages(data)
        return [[[attrs.evolve(call, keys=0, responses=2 * call.responses) for call in first[0]]], *rest]

    monkeypatch.setitem(KINDS, load.call, attrs.evolve(kind, stages=stages))
    with pytest.raises(BenchmarkError, match=r"received \d+ keys, expected 0"):
        cpu_seconds(bench, rusd(command.ROOT), Data(load, is_tenth=True))


@pytest.mark.full
def test_a_name_runs_one_load(tmp_path, capsys):
    program("go")
    etcd_binary()
    assert command.main(["watch-quiet+large-txns+many-clients+restart", f"--directory={tmp_path}"]) == 0
    assert "| `watch-quiet+large-txns+many-clients+restart` |" in capsys.readouterr().out
    assert not list(tmp_path.iterdir())


@pytest.mark.full
@pytest.mark.parametrize("protocol", ["", "+json"])
def test_a_crowd_is_served_over_tls_after_a_restart_and_a_pause(protocol, bench):
    load = Load.parse(f"get+many-clients{protocol}+tls+access-control+three-members+crowd+pause+restart")
    assert cpu_seconds(bench, rusd(command.ROOT), Data(load, is_tenth=True)) > 0


@pytest.mark.long
@pytest.mark.parametrize("call", KINDS)
def test_each_kind_of_call_gets_its_responses(call, bench):
    for load in command.choose_loads([f"{call}+"], 0):
        assert cpu_seconds(bench, rusd(command.ROOT), Data(load, is_tenth=True)) > 0
