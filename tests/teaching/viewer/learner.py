"""A lab on a simulated clock, and a learner who takes three seconds of the cluster's time after each action.

The browser talks to the lab over real sockets.  The lab's clock moves only in :meth:`Learner.wait`.
"""

import functools
import math
import re
import threading
from concurrent.futures import Future
from contextlib import contextmanager

import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from rusd.teaching.lab import server
from rusd.teaching.lab.cluster import Lab
from rusd.teaching.viewer import page
from rusd.testing import MemoryTransport, TrioClock, make_environment, member_environment

DEADLINE_SECONDS = 60

cached_page = functools.cache(page)

COUNT_COMMANDS = """{
  const send = window.fetch;
  window.fetch = (path, options) => {
    if (options?.method === "POST") localStorage.commands = Number(localStorage.commands ?? 0) + 1;
    return send(path, options);
  };
}"""

# The page follows the lab with a delay, and draws some parts only a few times per second.
CATCH_UP = """([now, marker]) => {
  if (!(window.rusd?.player.clock.now >= now)) return false;
  if (marker && !rusd.history.between(now, Infinity).some(({ tag }) => tag === marker)) return false;
  for (let frame = 0; frame < 100; frame++) rusd.player.tick(250, performance.now() + 1000);
  for (const part of rusd.parts) part.drawn = -Infinity;
  rusd.draw(performance.now());
  return true;
}"""


class SimulatedLab:
    """Runs a lab in a thread.  ``commands`` counts the commands that it has received."""

    def __init__(self, monkeypatch, size, port=0, seed=0):
        network = MemoryTransport()
        monkeypatch.setattr(member_environment, "SocketTransport", lambda: network)
        monkeypatch.setattr(server, "run_command", self._run_command)
        self.commands = 0
        self._received = threading.Condition()
        self._clock = MockClock(autojump_threshold=0)
        self._started = Future()
        self._ended = Future()
        self._thread = threading.Thread(target=self._run, args=(size, port, seed, network))
        self._thread.start()
        self.url = self._started.result(DEADLINE_SECONDS)

    async def _run_command(self, command, body, run=server.run_command):
        with self._received:
            self.commands += 1
            self._received.notify_all()
        return await run(command, body)

    def _run(self, *arguments):
        try:
            self._ended.set_result(trio.run(self._serve, *arguments, clock=self._clock))
        except BaseException as error:
            self._ended.set_exception(error)
            if not self._started.done():
                self._started.set_exception(error)

    async def _serve(self, size, port, seed, network):
        self._token = trio.lowlevel.current_trio_token()
        self.lab = Lab(size, make_environment(clock=TrioClock(), transport=network, seed=seed))
        async with trio.open_nursery() as self._nursery:
            await self._nursery.start(self.lab.run)
            await trio.sleep(1)
            self._clock.autojump_threshold = math.inf
            sockets = make_environment(clock=TrioClock(), seed=seed)
            self._started.set_result(
                await self._nursery.start(server.serve_api, self.lab, cached_page, sockets, port)
            )

    def stop(self):
        if self._thread.is_alive():
            trio.from_thread.run_sync(self._nursery.cancel_scope.cancel, trio_token=self._token)
        self._thread.join(DEADLINE_SECONDS)
        self._ended.result(0)

    def wait_for_commands(self, count):
        with self._received:
            assert self._received.wait_for(lambda: self.commands >= count, DEADLINE_SECONDS)

    def run(self, function, *arguments):
        """Run an async function in the lab's thread, and let time pass while it waits."""

        async def with_time():
            await wait_all_tasks_blocked()
            self._clock.autojump_threshold = 0
            try:
                return await function(*arguments)
            finally:
                self._clock.autojump_threshold = math.inf

        return trio.from_thread.run(with_time, trio_token=self._token)

    async def let_pass(self, seconds):
        """Let seconds pass for the cluster, or for the learner if time is stopped.

        Returns the cluster's time.  If that is stopped, it can't tell whether a page has the latest batch, so
        this also returns the tag of an event that marks that batch.
        """
        await trio.sleep(seconds / (self.lab.clock.speed or 1))
        now, speed = self.lab.clock.milliseconds, self.lab.clock.speed
        marker = None if speed else f"marker {trio.current_time()}"
        if marker:
            self.lab.feed.add({"at": now, "kind": "response", "tag": marker})
        self.lab.speed(speed)  # sends a batch
        return now, marker


class Learner:
    """Uses the page as a person does."""

    def __init__(self, tab, simulated):
        self.tab = tab
        self.simulated = simulated
        self.lab = simulated.lab
        self.now = 0  # the cluster's time after the latest wait, in ms
        self.panel = tab.get_by_role("tabpanel")
        self.status = tab.get_by_role("banner").get_by_role("status")
        tab.context.add_init_script(COUNT_COMMANDS)
        tab.goto(simulated.url)
        self.leader()

    def wait(self, seconds=3):
        self.simulated.wait_for_commands(self.tab.evaluate("Number(localStorage.commands ?? 0)"))
        self.now, marker = self.simulated.run(self.simulated.let_pass, seconds)
        self.tab.wait_for_function(CATCH_UP, arg=[self.now, marker])

    def until(self, locator, action=None):
        """Wait, or repeat an action, until something is on the page."""
        for _ in range(100):
            if locator.count():
                return
            (action or self.wait)()
        raise AssertionError(f"{locator} did not appear")

    def button(self, name):
        return self.tab.get_by_role("button", name=name, exact=True).first

    def click(self, name):
        self.button(name).click()
        self.wait()

    def press(self, key):
        self.tab.keyboard.press(key)
        self.wait()

    def step(self):
        """Press →.  Time is stopped, so a pause afterwards would change nothing."""
        self.tab.keyboard.press("ArrowRight")
        self.wait(0.06)

    def choose(self, menu, label):
        self.tab.get_by_role("combobox", name=menu).select_option(label=label)
        self.wait()

    def open(self, name):
        self.tab.get_by_role("tab", name=name).click()
        self.wait()

    def member(self, name):
        return self.tab.get_by_role("button", name=re.compile(f"^{name} term"))

    def select(self, name):
        self.member(name).click()
        self.wait()

    def write(self, key, value):
        self.tab.get_by_label("Key", exact=True).fill(key)
        self.tab.get_by_label("Value", exact=True).fill(value)
        self.click("Write")

    def leader(self):
        """Return the name of the newest leader, which the page shows in a corner."""
        return self.tab.get_by_text(re.compile(r"^member\d leads$")).text_content().split()[0]

    def followers(self):
        leader = self.leader()
        return [member.name for member in self.lab.members if member.name != leader]

    def sees(self, text, where=None):
        (where or self.tab).get_by_text(text).first.wait_for()


@contextmanager
def learning(tab, monkeypatch, size=5):
    """Start a lab, and open its page."""
    simulated = SimulatedLab(monkeypatch, size)
    try:
        yield Learner(tab, simulated)
    finally:
        simulated.stop()
