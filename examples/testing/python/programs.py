"""Five small programs, which stand in for yours in the recipes."""

import threading
import time
import uuid

import grpc
from client import PAUSE_SECONDS, Session, end_of, repeat, spawn

from etcdpb import rpc_pb2 as pb


class Program:
    """Repeats :meth:`run` in a thread, from :meth:`start` until :meth:`stop`."""

    def __init__(self, client):
        self.client = client
        self.stopped = threading.Event()

    def start(self):
        self._thread = spawn(repeat, self.run, self.stopped)

    def stop(self):
        self.stopped.set()
        self._thread.join()

    def run(self):
        self.stopped.wait()


class Candidate(Program):
    """Leads while the key "leader" has its lease."""

    def __init__(self, client, ttl=60):
        super().__init__(client)
        self.ttl = ttl
        self.elected, self.deposed = threading.Event(), threading.Event()

    def run(self):
        with Session(self.client, self.ttl, self.stopped) as session:
            while (leader := self.client.create(b"leader", session.lease)).lease != session.lease:
                self.client.wait_for_delete(b"leader", leader.mod_revision, session.ended)
            self.elected.set()
            session.ended.wait()  # a real leader works here
            self.deposed.set()


class Service(Program):
    """Keeps its address in the key "services/web" while it runs."""

    def __init__(self, client, ttl=60):
        super().__init__(client)
        self.ttl = ttl
        self.lost_lease = threading.Event()

    def run(self):
        with Session(self.client, self.ttl, self.stopped) as session:
            repeat(lambda: self._register(session), session.ended)
            self.lost_lease.set()

    def _register(self, session):
        written = self.client.put(b"services/web", b"web:8000", session.lease)
        self.client.wait_for_delete(b"services/web", written.header.revision, session.ended)


class Cache(Program):
    """Keeps a copy of the keys under "config/" in ``items``."""

    def __init__(self, client):
        super().__init__(client)
        self.items = {}
        self._revision = 0  # of the copy; 0 if it must be loaded

    def run(self):
        if not self._revision:
            found = self.client.get_prefix(b"config/")
            self.items = {kv.key.decode(): kv.value.decode() for kv in found.kvs}
            self._revision = found.header.revision
        options = {"range_end": end_of(b"config/"), "start_revision": self._revision + 1}
        for response in self.client.watch(b"config/", self.stopped, **options):
            if response.compact_revision:
                self._revision = 0
            if response.canceled:
                return
            for event in response.events:
                self._apply(event)

    def _apply(self, event):
        if event.type == event.DELETE:
            self.items.pop(event.kv.key.decode(), None)
        else:
            self.items[event.kv.key.decode()] = event.kv.value.decode()
        self._revision = event.kv.mod_revision


class Queue(Program):
    """Adds jobs under "jobs/"."""

    def submit(self, job):
        """Add the job once.  Raise ``grpc.RpcError`` if that keeps failing for 5 s."""
        # All attempts use the same key, because a failed attempt may have been applied.
        key = f"jobs/{uuid.uuid4()}".encode()
        deadline = time.monotonic() + 5
        while True:
            try:
                return self.client.put(key, job.encode())
            except grpc.RpcError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(PAUSE_SECONDS)


class MemberList(Program):
    """Keeps the URLs of etcd's members in ``urls``, for example for a load balancer."""

    def __init__(self, client):
        super().__init__(client)
        self.urls = set()

    def run(self):
        response = self.client.call("Cluster/MemberList", pb.MemberListRequest(linearizable=True))
        self.urls = {url for member in response.members for url in member.clientURLs}
        self.stopped.wait(0.1)
