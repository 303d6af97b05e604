"""Take the screenshot of the timeline page: two workers share jobs, and one of their writes times out.

usage: python -m scripts.timeline_picture

Needs the same as :mod:`scripts.pictures`.
"""

import json
import shutil
import time

from playwright.sync_api import Page, sync_playwright

from etcdpb import rpc_pb2
from rusd.testing import Etcd
from scripts.pictures import save
from tests.support.client import Client


def main() -> None:
    """Write docs/images/timeline.png."""
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        tab = browser.new_page(viewport={"width": 1280, "height": 700}, device_scale_factor=1.5)
        with Etcd(etcd_binary="") as etcd:
            tab.goto(etcd.timeline_url)
            play(etcd, tab)
            save(tab.screenshot(), "timeline")


def play(etcd: Etcd, tab: Page) -> None:
    """Run the jobs, inject a fault into the last one, and select the failed call."""
    clients = {
        name: Client(etcd.address_for(name).endpoint) for name in ("scheduler", "worker-1", "worker-2")
    }

    def write(name: str, job: int, state: str) -> None:
        value = {"state": state} | ({} if name == "scheduler" else {"owner": name}) | {"task": "resize"}
        clients[name].get(key := b"jobs/%d" % job)
        time.sleep(0.1)
        clients[name].call("KV/Put", rpc_pb2.PutRequest(key=key, value=json.dumps(value).encode()))

    clients["scheduler"].watch().create(b"jobs/", b"jobs0")
    for worker in (1, 2):
        clients[f"worker-{worker}"].grant(worker, 60)
    for job in range(1, 13):
        write("scheduler", job, "new")
        if job < 12:
            write(f"worker-{job % 2 + 1}", job, "running")
            write(f"worker-{job % 2 + 1}", job, "done")
    tab.locator(".row.write", has_text="worker-2").last.click()
    tab.get_by_label("Fault", exact=True).select_option("Apply, but time out")
    tab.get_by_label("Which keys").select_option("on jobs/*")
    tab.get_by_role("button", name="Inject").click()
    tab.get_by_label("In a test").wait_for()
    write("worker-2", 12, "running")
    write("worker-1", 12, "running")
    tab.locator(".row.call", has_text="fault").click()
    tab.get_by_label("Selected entry").get_by_role("button", name="jobs/12").click()
    tab.get_by_label("Keys", exact=True).get_by_text("by worker-1").wait_for()


if __name__ == "__main__":
    main()
