"""Take the screenshots for docs/raft.md and docs/lab.md: moments in lessons, and an election in the lab.

usage: python -m scripts.pictures

Needs Chromium on PATH, and `pip install -e '.[browser,benchmarks]'`.
"""

import re
import shutil
import signal
import subprocess
import sys
from io import BytesIO
from pathlib import Path
from typing import Any

from PIL import Image
from playwright.sync_api import Browser, Page, sync_playwright

from rusd.teaching.learn.lesson import lessons
from rusd.teaching.learn.recording import FLIGHT_MS, record
from rusd.teaching.viewer import page

FOLDER = Path(__file__).resolve().parent.parent / "docs" / "images"
WINDOW = {"width": 1300, "height": 840}
LAB_WINDOW = {"width": 1300, "height": 850}
COLOURS = 128  # keeps the files small
CANDIDATES = "[...rusd.player.state.members.values()].filter(({ role }) => role.endsWith('candidate'))"

MOMENTS = {"election": "vote", "log-repair": "rejected: "}
"""For each lesson, the start of the text of the message or paragraph to show."""


def main() -> None:
    """Write a PNG file for each moment."""
    FOLDER.mkdir(exist_ok=True)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        for name, text in MOMENTS.items():
            tab = browser.new_page(viewport=WINDOW, device_scale_factor=2, color_scheme="light")
            recording = record(lessons()[name])
            tab.set_content(page(recording))
            save(shot(tab, moment(recording, text)), name)
        save(shot_of_the_lab(browser), "lab")
        browser.close()


def save(picture: bytes, name: str) -> None:
    """Write a picture with few colours."""
    file = FOLDER / f"{name}.png"
    image = Image.open(BytesIO(picture)).convert("RGB")
    image.quantize(COLOURS, dither=Image.Dither.NONE).save(file, optimize=True)
    print(file)


def moment(recording: dict[str, Any], text: str) -> float:
    """Return the time of the first event whose text starts with ``text``, or a message's mid-flight time."""
    event = next(
        each
        for each in recording["events"]
        if each.get("text", "").startswith(text) and not each["text"].startswith(f"{text} request")
    )
    return float(event["at"]) + (FLIGHT_MS / 2 if event["kind"] == "send" else 0)


def shot(tab: Page, time: float) -> bytes:
    """Return a picture of the cluster and its logs."""
    tab.get_by_role("slider", name="Time").fill(str(time))
    tab.wait_for_function(
        "time => rusd.player.time === time && !rusd.parts.some((part) => part.isStale)", arg=time
    )
    tab.evaluate("new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))")
    # Empty logs would only take up space.
    last = "#logs table" if tab.locator("#logs td i").count() else "#legend"
    cluster, logs = (tab.locator(name).bounding_box() for name in ("#show", last))
    assert cluster is not None
    assert logs is not None
    height = logs["y"] + logs["height"] + 8 - cluster["y"]
    return tab.screenshot(
        clip={"x": cluster["x"] - 8, "y": cluster["y"], "width": cluster["width"] + 16, "height": height}
    )


def shot_of_the_lab(browser: Browser) -> bytes:
    """Return a picture of the lab's page during the election after its leader was killed."""
    with subprocess.Popen(
        [sys.executable, "-m", "rusd", "lab"], stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        try:
            url = next(
                found[0] for line in process.stdout if (found := re.search(r"http\S+#token=\w+", line))
            )
            tab = browser.new_page(
                viewport=LAB_WINDOW, device_scale_factor=1.5, color_scheme="light", bypass_csp=True
            )
            tab.set_default_timeout(120_000)
            tab.goto(url)
            tab.get_by_text(re.compile(r"^member\d leads$")).wait_for()
            for key, value in {"colour": "blue", "size": "7"}.items():
                tab.get_by_label("Key").fill(key)
                tab.get_by_label("Value").fill(value)
                tab.get_by_role("button", name="Write").click()
                tab.get_by_title(re.compile(f"{key}={value} .*applied")).nth(4).wait_for()
            tab.get_by_label("Speed").select_option("0.1")
            tab.get_by_role("button", name=re.compile(r"leader")).first.click()
            tab.get_by_role("button", name="Kill").click()
            tab.get_by_role("button", name="Close").click()
            tab.wait_for_function(f"{CANDIDATES}.length > 0")
            tab.get_by_label("Speed").select_option("0.02")
            tab.wait_for_function(
                "[...rusd.player.state.messages.values()].some(({ type }) => type === 'vote')"
            )
            tab.wait_for_timeout(400)  # until the votes are in flight
            return tab.screenshot()
        finally:
            process.send_signal(signal.SIGINT)


if __name__ == "__main__":
    main()
