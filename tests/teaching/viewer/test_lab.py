"""The page with a live lab: a leader is cut off, another one is elected, and the logs agree again."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator

import attrs
import pytest
lazy from playwright.sync_api import Page

from tests.support.tools import etcd_binary

pytestmark = pytest.mark.full

SECONDS = 60


@attrs.frozen
class Lab:
    """A running `rusd lab`."""

    url: str
    endpoints: str


@pytest.fixture
def lab() -> Iterator[Lab]:
    command = [sys.executable, "-m", "rusd", "lab"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        output = ""
        for line in process.stdout:
            output += line
            if "Ctrl-C" in line:
                break
        try:
            yield Lab(
                re.findall(r"http://\S+#token=\w+", output)[0],
                re.findall(r"ETCDCTL_ENDPOINTS=(\S+)", output)[0],
            )
        finally:
            process.send_signal(signal.SIGINT)
    assert process.returncode == 0


def leader(tab: Page) -> str:
    """The name of the only leader, which the page shows in a corner."""
    text = tab.get_by_text(re.compile(r"^member\d leads$"))
    text.wait_for()
    return str(text.text_content()).split()[0]


def test_a_leader_that_is_cut_off_is_replaced(tab: Page, lab: Lab) -> None:
    tab.set_viewport_size({"width": 1024, "height": 640})  # a projector
    tab.goto(lab.url)
    first = leader(tab)
    tab.get_by_role("button", name=re.compile(f"^{first} term")).click()
    tab.get_by_role("button", name="Cut off").click()
    tab.get_by_text(re.compile(rf"^(?!{first})member\d leads$")).wait_for()
    second = leader(tab)

    environment = {**os.environ, "ETCDCTL_ENDPOINTS": lab.endpoints.split(",")[int(second[-1]) - 1]}
    put = [str(etcd_binary("etcdctl")), "put", "colour", "blue"]
    done = subprocess.run(put, env=environment, capture_output=True, text=True, timeout=SECONDS, check=False)
    assert done.stdout == "OK\n", done.stderr
    entries = tab.get_by_role("region", name="Logs").get_by_title(
        re.compile(r"colour=blue \(committed and applied\)")
    )
    entries.nth(3).wait_for()  # on all members but the first leader
    assert entries.count() == 4

    tab.get_by_role("group", name="The lab").get_by_role("button", name="Heal all links").click()
    entries.nth(4).wait_for()
    tab.get_by_role("button", name=re.compile(rf"^{first} term \d+ follower")).wait_for()
    rows = tab.get_by_role("region", name="Logs").locator("tbody tr")
    logs = {tuple(row.locator("td:not(.belief)").all_inner_texts()) for row in rows.all()}
    assert len(logs) == 1

    tab.get_by_role("tab", name="Keys").click()
    tab.get_by_role("row", name="colour blue").wait_for()
    header = tab.get_by_role("columnheader", name="Value")
    one_line = header.evaluate("cell => cell.offsetHeight")
    tab.get_by_label("Key", exact=True).fill("long" * 30)
    tab.get_by_role("button", name="Write", exact=True).click()
    tab.get_by_role("rowheader", name="long" * 5).wait_for()
    assert header.evaluate("cell => cell.offsetHeight") == one_line
    assert tab.evaluate("document.documentElement.scrollHeight") == 640


def test_the_first_write_is_the_first_entry_that_is_shown(tab: Page, lab: Lab) -> None:
    tab.goto(lab.url)
    logs = tab.get_by_role("region", name="Logs")
    logs.get_by_role("columnheader", name=re.compile(r"^1–1\d$")).wait_for()  # noqa: RUF001
    tab.get_by_role("button", name="Write", exact=True).click()
    logs.get_by_title("greeting=hello (committed and applied)").nth(4).wait_for()
    assert logs.locator("tbody tr").first.locator(".entry span").all_inner_texts() == ["greeting=hello"]
    logs.get_by_role("button", name="Earlier entries").click()
    logs.get_by_text("sys", exact=True).first.wait_for()
    logs.get_by_role("button", name="Later entries").click()
    logs.get_by_text("setup", exact=True).nth(4).wait_for()


def test_a_reloaded_page_keeps_its_history(tab: Page, lab: Lab) -> None:
    tab.goto(lab.url)
    follower = f"member{int(leader(tab)[-1]) % 5 + 1}"
    tab.get_by_role("button", name=re.compile(f"^{follower} term")).click()
    tab.get_by_role("button", name="write greeting=hello").click()
    tab.get_by_role("status").get_by_text("revision 2").wait_for()
    tab.get_by_role("button", name="read greeting").click()
    tab.get_by_role("status").filter(has_text=f"read greeting at {follower}: greeting=hello").wait_for()
    tab.get_by_role("button", name="Time out").click()
    tab.get_by_text(f"{follower} leads", exact=True).wait_for()
    tab.set_viewport_size({"width": 380, "height": 800})  # the logs have no room for the leader's progress
    tab.get_by_role("region", name=follower).get_by_role("columnheader", name="matchIndex").wait_for()
    tab.reload()
    tab.get_by_label("Which events").select_option(label="Main events")
    tab.get_by_text(f"{follower} is forced to time out").wait_for()


def test_the_page_stops_asking_for_keys_that_it_no_longer_shows(tab: Page, lab: Lab) -> None:
    tab.clock.install()
    tab.goto(lab.url)
    leader(tab)
    tab.evaluate("() => { window.asked = []; rusd.lab.get = () => new Promise((done) => asked.push(done)); }")
    tab.get_by_role("tab", name="Keys").click()
    tab.wait_for_function("() => asked.length === 1")
    tab.get_by_role("tab", name="Events").click()
    tab.get_by_label("Which events").wait_for()
    tab.evaluate("asked[0]({})")
    tab.clock.fast_forward(2000)
    assert tab.evaluate("asked.length") == 1
