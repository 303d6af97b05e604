"""Reference etcd processes, and the real causes of faults: signals, a bad network, time and load."""

import base64
import json
import signal
import urllib.error
import urllib.request
from collections import Counter
from contextlib import contextmanager, suppress
from functools import partial

import trio
import trio.testing

from chaos.members.cluster import running
from rusd.testing.event_loop import EventLoop
from rusd.testing.network.links import Rule
from rusd.testing.network.proxy import APPLICATION
from rusd.testing.ports import free_port
from rusd.testing.process import Program
from tests.support.tools import etcd_binary
from tests.support.waiting import eventually

WAIT_SECONDS = 60.0

PROGRAM = APPLICATION
"""The program's end of a link.  The members have their numbers."""


def wait_until(condition, what):
    """Poll until ``condition()`` is true, and return its result.  An ``OSError`` counts as false."""

    def attempt():
        with suppress(OSError):
            return condition()

    return eventually(attempt, what, WAIT_SECONDS)


@contextmanager
def real_etcd(size, folder, flags, command=None, *, proxied=True):
    """Start a cluster whose members talk through TCP proxies, and yield its :class:`RealEtcd`.

    ``command`` starts a member, and defaults to the reference etcd.  Only network faults need the proxies.
    """

    async def serve(task_status):
        more = ["--unsafe-no-fsync", *flags]
        async with running(program, size, folder, more=more, proxied=proxied) as cluster:
            task_status.started(cluster)
            await trio.sleep_forever()

    program, loop = Program("etcd", tuple(command or [str(etcd_binary())])), EventLoop()
    loop.start()
    try:
        etcd = RealEtcd(loop, loop.run(loop.nursery.start, serve))
        etcd.wait_until_serving()
        yield etcd
    finally:
        loop.stop()


class RealEtcd:
    """A cluster of etcd.  The test's own calls, such as :meth:`put`, go directly to the leader."""

    def __init__(self, loop, cluster):
        self._loop = loop
        self._cluster = cluster
        self._proxy_port = free_port()
        self._proxy_scope = None
        self.user = self.password = None

    @property
    def urls(self):
        return [member.url for member in self._cluster.members]

    # -- what another client does

    def put(self, key, value):
        return int(self._ask("kv/put", key=_encode(key), value=_encode(value))["header"]["revision"])

    def get(self, key):
        found = self._ask("kv/range", key=_encode(key)).get("kvs")
        return base64.b64decode(found[0]["value"]) if found else None

    def delete(self, key):
        self._ask("kv/deleterange", key=_encode(key))

    def compact(self):
        revision = self._ask("kv/range", key=_encode("any"))["header"]["revision"]
        self._ask("kv/compaction", revision=revision, physical=True)

    def revoke_lease_of(self, key):
        self._ask("lease/revoke", ID=self._ask("kv/range", key=_encode(key))["kvs"][0]["lease"])

    def write_until_full(self):
        def is_full():
            with suppress(urllib.error.HTTPError):
                self.put("ballast", "x" * 100_000)
            return self._ask("maintenance/alarm").get("alarms")

        wait_until(is_full, "the NOSPACE alarm")

    def enable_auth(self):
        self._ask("auth/user/add", name="root", password="secret")
        self._ask("auth/user/grant", user="root", role="root")
        self._ask("auth/enable")
        self.user, self.password = "root", "secret"

    def let_time_pass(self, seconds):
        """Return when a new lease of ``seconds`` has expired, so that they have passed on etcd's clock."""
        lease = self._ask("lease/grant", TTL=seconds)["ID"]
        wait_until(lambda: self._ask("lease/timetolive", ID=lease).get("TTL") == "-1", "a lease to expire")

    # -- what an operator does

    def move_leader(self, to):
        def has_moved():
            if self.leader != to:
                self._ask("maintenance/transfer-leadership", targetID=self._cluster.id_of(to))
            return self.leader == to

        wait_until(has_moved, "the new leader")

    def add_member(self):
        member = self._cluster.prepare()
        # etcd refuses to change its members until they have been connected for 5 s.
        added = wait_until(
            lambda: self._ask("cluster/member/add", peerURLs=[member.peer_url]), "the addition"
        )
        self._loop.call(partial(self._cluster.joins, member.index, int(added["member"]["ID"])))
        self.wait_until_serving()

    def remove_member(self, index):
        member = self._cluster.members[index]
        asked = next(other for other in self._awake() if other is not member)
        wait_until(lambda: self._post(asked, "cluster/member/remove", ID=member.id), "the removal")
        assert self._loop.run(self._cluster.ends, index, WAIT_SECONDS), "a removed member exits by itself"
        self._loop.run(self._cluster.leaves, index)
        self.wait_until_serving()

    # -- processes

    def kill(self, *indexes):
        for index in indexes:
            self._loop.run(self._cluster.kill, index)

    def start(self, *indexes):
        for index in indexes:
            self._loop.call(partial(self._cluster.launch, index))
        self.wait_until_serving()

    @contextmanager
    def killed(self, *indexes):
        """Send SIGKILL, and start the members again after the block."""
        self.kill(*indexes)
        yield
        self.start(*indexes)

    @contextmanager
    def terminated(self, index):
        """Send SIGTERM, and start the member again after the block."""
        self._loop.call(partial(self._cluster.members[index].send_signal, signal.SIGTERM))
        yield
        assert self._loop.run(self._cluster.ends, index, WAIT_SECONDS), "a member exits after SIGTERM"
        self.start(index)

    @contextmanager
    def stopped(self, *indexes):
        """Send SIGSTOP, and SIGCONT after the block."""
        for index in indexes:
            self._loop.call(partial(self._cluster.pause, index))
        yield
        for index in indexes:
            self._loop.call(partial(self._cluster.resume, index))
        self.wait_until_serving()

    # -- the network

    def open_proxy(self):
        """Put a TCP proxy between the program and member 0, and return its URL."""

        async def serve(task_status):
            (listener,) = await trio.open_tcp_listeners(self._proxy_port, host="127.0.0.1")
            port = self._cluster.members[0].client_port
            with trio.CancelScope() as self._proxy_scope:
                await self._cluster.proxy.serve(0, listener, port, sender=PROGRAM, task_status=task_status)

        self._loop.run(self._loop.nursery.start, serve)
        return f"http://127.0.0.1:{self._proxy_port}"

    @contextmanager
    def proxy_closed(self):
        """Close the program's connections, and refuse new ones during the block."""
        self._loop.call(self._proxy_scope.cancel)
        self._loop.run(trio.testing.wait_all_tasks_blocked)
        yield
        self.open_proxy()

    @contextmanager
    def stalled(self, *ways, lose=False):
        """Forward nothing on ``ways``, each a sender and a receiver.  After the block, the buffered data
        arrives, or with ``lose``, the connections are reset.
        """
        with self._ruled(ways, Rule(hold=True)):
            yield
            if lose:
                self.reset(*ways)
        self.wait_until_serving()

    def reset(self, *ways):
        """Reset the connections that were opened along ``ways``, and discard the proxy's buffered data."""
        self._loop.call(partial(self._cluster.proxy.reset, ways))

    def slowed(self, way, seconds):
        """Delay all data on ``way``."""
        return self._ruled([way], Rule(delay=seconds))

    def partitioned(self, index):
        """Block all traffic between a member and the others."""
        others = [member.index for member in self._cluster.members if member.index != index]
        return self.stalled(*(way for other in others for way in ((index, other), (other, index))), lose=True)

    @contextmanager
    def _ruled(self, ways, rule):
        self._loop.call(partial(self._cluster.network.add, ways, rule))
        yield
        self._loop.call(partial(self._cluster.network.remove, ways, rule))

    # -- waiting

    @property
    def leader(self):
        """The number of the member that a majority follows.  Reading it waits until there is one."""

        def find():
            known = {member.index: self._leader_known_to(member) for member in self._awake()}
            votes = Counter(known.values())
            size = sum(member.belongs for member in self._cluster.members)
            leaders = (member for member in self._awake() if known.get(member.index) == member.id)
            return [member for member in leaders if votes[member.id] > size // 2]

        return wait_until(find, "a leader")[0].index

    def wait_until_leaderless(self, index):
        wait_until(lambda: not self._leader_known_to(self._cluster.members[index]), "the loss of the leader")

    def wait_until_serving(self):
        for member in self._awake():
            wait_until(partial(self._post, member, "kv/range", key=_encode("any")), f"member {member.index}")

    def _awake(self):
        return self._loop.call(
            lambda: [one for one in self._cluster.members if one.running and not one.paused]
        )

    def _leader_known_to(self, member):
        return int(self._post(member, "maintenance/status").get("leader", 0))

    def _ask(self, path, **request):
        return self._post(self._cluster.members[self.leader], path, **request)

    def _post(self, member, path, **request):
        def send(path, request, headers):
            message = urllib.request.Request(f"{member.url}/v3/{path}", json.dumps(request).encode(), headers)
            try:
                with opener.open(message, timeout=WAIT_SECONDS) as reply:
                    return json.load(reply)
            except urllib.error.HTTPError as error:
                error.close()
                raise

        opener, headers = urllib.request.build_opener(urllib.request.ProxyHandler({})), {}
        if self.user:
            login = send("auth/authenticate", {"name": self.user, "password": self.password}, {})
            headers["Authorization"] = login["token"]
        return send(path, request, headers)


def _encode(text):
    return base64.b64encode(text.encode()).decode()
