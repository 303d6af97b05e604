"""``--open``, and the other ways in which commands give the timeline page's URL."""

import json
import subprocess
import sys

import pytest

from rusd.testing import Etcd, cluster_command
from rusd.testing.browser import opened_page
from rusd.testing.run import command as run_command
from tests.support.waiting import eventually
from tests.test_cli import Running, running
from tests.testing.pages import api_of, fake_browser, poll, states


@pytest.mark.parametrize("browser", ["", "none", "lynx", "'unclosed"])
def test_without_a_graphical_browser_the_url_is_only_printed(browser, tmp_path, monkeypatch, capfd) -> None:
    for name in ("lynx", "xdg-open"):
        (tmp_path / name).touch(0o755)
    for name, value in {"BROWSER": browser, "PATH": tmp_path, "DISPLAY": "", "WAYLAND_DISPLAY": ""}.items():
        monkeypatch.setenv(name, str(value))
    with opened_page("URL") as has_started:
        assert not has_started
    assert capfd.readouterr() == ("", "timeline page: URL\n")


@pytest.mark.skipif(sys.platform == "darwin", reason="macOS has its own command")
@pytest.mark.parametrize("installed", [["wslview"], ["wslview", "xdg-open"], ["xdg-open"]])
def test_wsl_with_a_display_prefers_the_browser_of_windows(installed, tmp_path, monkeypatch) -> None:
    (opened := tmp_path / "opened").touch()
    for name in installed:
        (tmp_path / name).write_text(f"#!/bin/sh\necho {name} >{opened}\n")
        (tmp_path / name).chmod(0o755)
    for name, value in {
        "BROWSER": "",
        "PATH": tmp_path,
        "DISPLAY": ":0",
        "WSL_DISTRO_NAME": "Ubuntu",
    }.items():
        monkeypatch.setenv(name, str(value))
    with opened_page("URL"):
        eventually(lambda: opened.read_text() == f"{installed[0]}\n", "the browser has started")


@pytest.mark.full
@pytest.mark.parametrize("command", ["cluster", "fault-proxy"])
def test_a_command_opens_its_page_and_leaves_no_file_when_killed(command, tmp_path) -> None:
    with Etcd() as etcd, fake_browser(tmp_path) as browser:
        if command == "cluster":
            flags, active = ["--members=1"], "crash at snapshotBeforeSend"
            fault = "/crash-at", {"member": 0, "point": "snapshotBeforeSend"}
        else:
            flags = [f"--upstream={etcd.url}", "--listen=http://127.0.0.1:0"]
            fault, active = ("/stale-reads", {"share": 0.5}), "make 50% of linearizable reads stale"
        server = Running(tmp_path, command, *flags, "--open", '--control-token=a"&b', BROWSER=browser.command)
        try:
            file = browser.check_opened(url := server.ready["timeline_url"])
            api_of(url)(*fault)
            assert poll(url)["summary"]["faults"] == [active]
        finally:
            server.kill()
        assert f"timeline page: {url.partition('#')[0]} (the ready file" in server.log_path.read_text()
        assert url not in server.log_path.read_text()
        assert "noise" not in server.log_path.read_text()
        eventually(lambda: not file.exists(), "the file is removed")


@pytest.mark.full
@pytest.mark.parametrize("token", ["", "hunter2"])
def test_a_server_with_a_ready_file_logs_the_url_but_not_the_token(token, tmp_path) -> None:
    with running(tmp_path, "--control=:0", f"--control-token={token}", data=":memory:") as server:
        url = server.ready["timeline_url"]
        (line,) = server.log("tests can control this server; never use it for real data")
        assert line["timeline-url"] == url.replace(server.ready["control_token"], "YOUR_CONTROL_TOKEN")
        assert server.ready["control_token"] not in server.log_path.read_text()
        api_of(url)("/sleep-at", {"point": "snapshotBeforeSend", "seconds": 2})
        assert poll(url)["summary"]["faults"] == ["sleep 2 s at snapshotBeforeSend"]
        api_of(url)("/outage", {"kind": "down"})
        assert states(url) == ["stopped"]


@pytest.mark.parametrize(
    ("command", "flags"), [(cluster_command, ["--on-demand"]), (run_command, ["--members=0", "true"])]
)
def test_open_needs_a_server(command, flags, capsys) -> None:
    with pytest.raises(SystemExit, match="2"):
        command.main(["--open", *flags])
    assert "error: --open " in capsys.readouterr().err


@pytest.mark.full
def test_without_a_ready_file_only_standard_error_gets_the_token(tmp_path) -> None:
    urls = [f"--listen-{kind}-urls=http://127.0.0.1:0" for kind in ("client", "peer")]
    flags = ["--data-dir=:memory:", "--advertise-client-urls=http://127.0.0.1:0", "--control=:0"]
    command = [sys.executable, "-m", "rusd", *urls, *flags, f"--log-outputs={tmp_path / 'log'}"]
    with subprocess.Popen(command, stderr=subprocess.PIPE) as server:
        try:
            assert server.stderr is not None
            line = json.loads(server.stderr.readline())
            eventually(lambda: states(line["timeline-url"]) == ["running"], "the token works")
        finally:
            server.kill()
    log = (tmp_path / "log").read_text()
    assert "tests can control this server" in log and line["token"] not in log
