"""A simulated run can be played in the viewer, and its recording matches the servers' final state."""

import json
from pathlib import Path

import pytest

from rusd.teaching.learn.mutants import VotesForAnyLog
from tests.simulation.__main__ import attempt, main
from tests.simulation.mutants import settings_with
from tests.simulation.schedule import ROUGH, draw
from tests.simulation.world import Settings


def test_the_logs_of_a_recording_are_those_of_the_servers() -> None:
    settings = Settings()
    violation, world = attempt(5, settings, ROUGH, draw(5, settings.size, ROUGH), traced=True)
    assert violation is None
    logs: dict[int, dict[int, int]] = {host: {} for host in world.hosts}
    for event in world.trace.recording("a run", world.hosts)["events"]:
        if event["kind"] == "log":
            log = logs[event["member"]]
            for index in [index for index in log if index >= event["from"]]:
                del log[index]
            log.update(enumerate((entry[0] for entry in event["entries"]), event["from"]))
    for process in world.processes():
        log = process.node.log
        held = {index: log.term(index) for index in range(log.base_index + 1, log.last_index + 1)}
        assert held.items() <= logs[process.host.id].items()
        assert max(logs[process.host.id]) == log.last_index


def test_a_recording_has_the_violation_and_at_most_one_outcome_per_message() -> None:
    settings = settings_with(VotesForAnyLog, Settings(pre_vote=False, check_quorum=False))
    for seed in range(30):
        violation, world = attempt(seed, settings, ROUGH, draw(seed, settings.size, ROUGH), traced=True)
        if violation is not None:
            break
    events = world.trace.recording("a run", world.hosts)["events"]
    assert [event["text"] for event in events if event.get("level") == "wrong"] == [str(violation)]
    sent = {event["id"] for event in events if event["kind"] == "send"}
    ended = [event["id"] for event in events if event["kind"] in ("arrive", "drop")]
    assert len(set(ended)) == len(ended)
    assert set(ended) <= sent


@pytest.mark.parametrize("name", ["run.json", "run.html"])
def test_the_command_line_writes_a_recording(
    name: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / name
    assert main(["--seeds", "0", "--seconds", "2", "--trace", str(file)]) == 0
    assert "seed 0 is clean" in capsys.readouterr().out
    text = file.read_text(encoding="utf-8")
    if name.endswith("json"):
        assert json.loads(text)["source"] == "simulation"
    else:
        assert '"source":"simulation"' in text.replace('": "', '":"')
