"""The scene that makes each kind of call during a fault, all at the same time.

A kind of call is a request and a way to send it.  The requests are listed by method, and a test checks that
none is missing.  Each is harmless if it is applied.  Some calls begin before the fault, and wait through it.
"""

import http.client
import json
import queue
import re
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial

import grpc
from google.protobuf import json_format

from rusd.api.gateway import paths
from rusd.control.methods import OBSERVE, RENEWAL, WATCH, path_of, request_type, response_type
from tests.twins.real import wait_until

PATIENCE_SECONDS = 16.0
"""How long a call gets during the fault.  In etcd, a read may wait for another one, and each takes 7 s."""

_MEMBER_CHANGES = ("Cluster/MemberAdd", "Cluster/MemberRemove", "Cluster/MemberUpdate")
"""etcd never answers one of these while another is pending.  So they take turns, with no late results."""

WAYS = ("gRPC", "leader", "JSON")
"""How a request is sent.  "leader" is gRPC from a client that requires a leader."""

KEY, LEASE, MISSING = b"e/0", 7, 1
"""Another client changes ``KEY``, which also leads the election "e".  No lease or member is ``MISSING``."""

_GET, _LOCAL_GET = {"key": KEY}, {"key": KEY, "serializable": True}
_IS_OLD = [{"key": KEY, "target": "VALUE", "value": b"old"}]
_LEADER_KEY = {"leader": {"name": b"none", "key": b"none/7", "rev": 2, "lease": LEASE}}
_READS = {"": _GET, "serializable": _LOCAL_GET}


def requests(own, newer, peer_url):
    """Return each method's requests.  ``own`` is a unique name.  The revision ``newer`` follows the fault."""
    reads = _READS | {"newer revision": _LOCAL_GET | {"revision": newer}}
    named = {
        "KV/Range": reads,
        "KV/RangeStream": reads,
        "KV/Txn": {
            "write": {"success": [{"request_put": {"key": b"other"}}]},
            "read": {"success": [{"request_range": _GET}]},
            "serializable": {"compare": _IS_OLD, "success": [{"request_range": _LOCAL_GET}]},
            "nested": {"success": [{"request_txn": {"success": [{"request_range": _LOCAL_GET}]}}]},
        },
        WATCH: {
            "": {"create_request": _GET},
            "history": {"create_request": _GET | {"start_revision": 1}},
        },
        "Cluster/MemberList": {"": {}, "linearizable": {"linearizable": True}},
    }
    single = {
        "KV/Put": {"key": b"other"},
        "KV/DeleteRange": {"key": b"none"},
        "KV/Compact": {"revision": 1 << 40},
        "Lease/LeaseGrant": {"TTL": 600},
        "Lease/LeaseRevoke": {"ID": MISSING},
        RENEWAL: {"ID": LEASE},
        "Lease/LeaseTimeToLive": {"ID": LEASE},
        "Lease/LeaseLeases": {},
        "Lock/Lock": {"name": f"lock {own}".encode(), "lease": LEASE},
        "Lock/Unlock": {"key": b"none"},
        "Election/Campaign": {"name": f"campaign {own}".encode(), "lease": LEASE},
        "Election/Proclaim": _LEADER_KEY,
        "Election/Resign": _LEADER_KEY,
        "Election/Leader": {"name": b"e"},
        OBSERVE: {"name": b"e"},
        "Cluster/MemberAdd": {"peerURLs": [peer_url], "isLearner": True},  # a member already has this URL
        "Cluster/MemberRemove": {"ID": MISSING},
        "Cluster/MemberUpdate": {"ID": MISSING, "peerURLs": [peer_url]},
        "Cluster/MemberPromote": {"ID": MISSING},
        "Maintenance/Alarm": {},
        "Maintenance/Status": {},
        "Maintenance/Defragment": {},
        "Maintenance/Hash": {},
        "Maintenance/HashKV": {},
        "Maintenance/Snapshot": {},
        "Maintenance/MoveLeader": {"targetID": MISSING},
        "Maintenance/Downgrade": {"version": "1.0"},
        "Auth/AuthEnable": {},  # there is no root user
        "Auth/AuthDisable": {},
        "Auth/AuthStatus": {},
        "Auth/Authenticate": {"name": "none"},
        "Auth/UserAdd": {"name": own, "options": {"no_password": True}},
        "Auth/UserGet": {"name": "none"},
        "Auth/UserList": {},
        "Auth/UserDelete": {"name": "none"},
        "Auth/UserChangePassword": {"name": "none"},
        "Auth/UserGrantRole": {"user": "none", "role": "none"},
        "Auth/UserRevokeRole": {"name": "none", "role": "none"},
        "Auth/RoleAdd": {"name": own},
        "Auth/RoleGet": {"role": "none"},
        "Auth/RoleList": {},
        "Auth/RoleDelete": {"role": "none"},
        "Auth/RoleGrantPermission": {"name": "none", "perm": {"key": KEY}},
        "Auth/RoleRevokePermission": {"role": "none", "key": KEY},
        "Health/Check": {},
        "Health/List": {},
        "Health/Watch": {},
    }
    return named | {method: {"": fields} for method, fields in single.items()}


PAGES = ("/health", "/health?serializable=true", "/livez", "/readyz", "/metrics", "/version")

_JSON_PATHS = {method.path: path for path, method in paths.METHODS.items()}


def every_call(*, others_write=True, is_leaderless=False):
    """Return the scene.

    ``others_write`` says that the cluster still serves other clients.  With ``is_leaderless``, the calls wait
    until the program's member has noticed that it has no leader.
    """

    def scene(program, etcd, fault):
        with ExitStack() as stack:
            client = _Client(program.urls[0].removeprefix("http://"), stack)
            peer_url = client.ask("Cluster/MemberList").members[0].peerURLs[0]
            client.ask("Lease/LeaseGrant", ID=LEASE, TTL=600)
            follow_ups = _begin_waiting(client, etcd)
            client.old_revision = client.ask("KV/Range", key=KEY).header.revision
            with fault():
                if is_leaderless:
                    wait_until(lambda: next(client.fetch("/metrics")) == "200 has_leader 0", "no leader")
                if others_write:
                    _change(etcd)
                for follow_up in follow_ups:
                    follow_up()
                # Without another client, the calls' own writes would race to create the next revision.
                _begin_new_calls(client, client.old_revision + 1 if others_write else 1 << 40, peer_url)
                client.wait(lambda call: call.results, PATIENCE_SECONDS)
                unfinished = {label: call for label, call in client.calls.items() if not call.is_done}
                for label, call in client.calls.items():
                    program.note(label, call.take() or "no answer")
                    call.is_late = True
            client.calls = {
                label: call for label, call in unfinished.items() if call.method not in _MEMBER_CHANGES
            }
            if not others_write:
                _change(etcd)
            client.wait(lambda call: call.has_result, PATIENCE_SECONDS)
            etcd.put(KEY.decode(), "last")
            client.wait(lambda call: call.is_done, PATIENCE_SECONDS)
            for label, call in client.calls.items():
                program.note(f"{label}, afterwards", call.take() or "no answer")

    return scene


def _begin_waiting(client, etcd):
    """Open streams, and wait in queues.  Return the functions that send a stream's next request."""
    etcd.put(KEY.decode(), "old")
    client.ask("KV/Range", key=KEY)  # the member catches up
    follow_ups, streams = [], []
    for way in WAYS:
        for method in ("Lock/Lock", "Election/Campaign"):
            name = f"waiting {method} by {way}"
            etcd.put(f"{name}/0", "")
            client.begin(name, way, method, {"name": name.encode(), "lease": LEASE})
            place = f"{name}/{LEASE:x}".encode()
            wait_until(lambda key=place: client.ask("KV/Range", key=key).count, "the place in the queue")
        streams.append(client.begin(f"open {WATCH} by {way}", way, WATCH, {"create_request": _GET}))
        streams.append(client.begin(f"open {OBSERVE} by {way}", way, OBSERVE, {"name": b"e"}))
        if way != "JSON":
            renewals = client.begin(f"open {RENEWAL} by {way}", way, RENEWAL, {"ID": LEASE}, limit=2)
            idle = {"create_request": {"key": b"none"}}
            progress = client.begin(f"open {WATCH} progress by {way}", way, WATCH, idle, limit=2)
            streams += renewals, progress
            follow_ups += partial(renewals.send, ID=LEASE), partial(progress.send, progress_request={})
    for stream in streams:
        wait_until(stream.take, "an open stream")
    return follow_ups


def _change(etcd):
    """Act as another client, which changes the key, and leaves the queues."""
    etcd.put(KEY.decode(), "new")
    for way in WAYS:
        for method in ("Lock/Lock", "Election/Campaign"):
            etcd.delete(f"waiting {method} by {way}/0")


def _begin_new_calls(client, newer, peer_url):
    for way in WAYS:
        for method, variants in requests(way, newer, peer_url).items():
            for variant, fields in (
                variants.items() if way != "JSON" or path_of(method) in _JSON_PATHS else ()
            ):
                call = client.begin(" ".join(filter(None, (method, variant, "by", way))), way, method, fields)
                if method in _MEMBER_CHANGES:
                    client.wait(lambda each, last=call: each is not last or each.has_result, 0.2)
    for page in PAGES:
        client.start(f"GET {page}", _Call(), client.fetch(page))


class _Call:
    """Collects a call's results, until it has ``limit`` of them, or the last value of the key."""

    def __init__(self, method="", limit=1):
        self.method, self.limit = method, limit
        self.requests = queue.Queue()
        self.results = []
        self.has_result = self.is_done = False
        self.is_late = False
        """Whether the fault is ending.  The data in a single response then depends on a race."""

    def send(self, **fields):
        self.requests.put(request_type(self.method)(**fields))

    def take(self):
        count = len(self.results)
        return ", ".join(self.results.pop(0) for _ in range(count))


class _Client:
    """Makes calls to ``endpoint``, each in its own thread.  ``stack`` ends them."""

    def __init__(self, endpoint, stack):
        self.calls = {}
        self.old_revision = 0
        self._endpoint, self._stack = endpoint, stack
        self._changed = threading.Condition()
        self._pool = stack.enter_context(ThreadPoolExecutor(1000))
        self._channel = stack.enter_context(grpc.insecure_channel(endpoint, [("grpc.enable_http_proxy", 0)]))
        self._sockets = []
        stack.callback(self._shut_down_sockets)

    def ask(self, method, **fields):
        return next(self._stub(method)(iter([request_type(method)(**fields)]), timeout=6 * PATIENCE_SECONDS))

    def begin(self, label, way, method, fields, limit=None):
        call = _Call(method, limit or (None if method in (WATCH, OBSERVE) else 1))
        call.send(**fields)
        self._stack.callback(call.requests.put, None)
        if method not in (WATCH, RENEWAL):
            call.requests.put(None)
        return self.start(label, call, self._post(call) if way == "JSON" else self._call(call, way))

    def start(self, label, call, results):
        def collect():
            with closing(results):
                for count, result in enumerate(results, 1):
                    with self._changed:
                        call.results.append(result)
                        call.has_result = True
                        call.is_done = count == call.limit or not result.startswith("ok") or "last" in result
                        self._changed.notify()
                    if call.is_done:
                        return

        self.calls[label] = call
        self._stack.callback(_raise_if_failed, self._pool.submit(collect))
        return call

    def wait(self, condition, seconds):
        with self._changed:
            self._changed.wait_for(lambda: all(map(condition, self.calls.values())), seconds)

    def _stub(self, method):
        types = request_type(method).SerializeToString, response_type(method).FromString
        return self._channel.stream_stream(path_of(method), *types)

    def _call(self, call, way):
        metadata = [("hasleader", "true")] if way == "leader" else []
        responses = self._stub(call.method)(iter(call.requests.get, None), metadata=metadata)
        try:
            for response in responses:
                yield from self._describe(call, response)
            yield "ends"
        except grpc.RpcError as error:
            yield describe_error(error.code(), error.details())
        finally:
            responses.cancel()

    def _post(self, call):
        body = json_format.MessageToJson(call.requests.get())
        try:
            with closing(self._send("POST", _JSON_PATHS[path_of(call.method)], body)) as lines:
                for message in map(json.loads, filter(bytes.strip, lines)):
                    error = message["error"] if isinstance(message.get("error"), dict) else message
                    if "code" in error:
                        code = next(each for each in grpc.StatusCode if each.value[0] == error["code"])
                        yield describe_error(code, error.get("message", ""))
                    else:
                        response = response_type(call.method)()
                        json_format.ParseDict(message.get("result", message), response)
                        yield from self._describe(call, response)
                yield "ends"
        except OSError, http.client.HTTPException:
            yield "unreachable"

    def fetch(self, page):
        try:
            with closing(self._send("GET", page)) as response:
                text = response.read().decode()
        except OSError, http.client.HTTPException:
            yield "unreachable"
        else:
            found = re.findall(r'^etcd_server_(has_leader \d)|"reason":"(.+)"|^\[-\](.*)', text, re.MULTILINE)
            yield " ".join((str(response.status), *map("".join, found)))

    def _send(self, verb, path, body=None):
        connection = http.client.HTTPConnection(self._endpoint)
        connection.connect()
        self._sockets.append(connection.sock)
        connection.request(verb, path, body)
        return connection.getresponse()

    def _shut_down_sockets(self):
        for each in self._sockets:
            with each, suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)

    def _describe(self, call, response):
        """Yield what a response says.  Ids and revisions differ between the servers, so they are left out."""
        response = getattr(response, "range_response", response)
        if call.method == WATCH and response.events:
            yield from (f"ok {event.kv.value.decode()}" for event in response.events)
        elif call.method == OBSERVE:
            yield f"ok {response.kv.value.decode()}"
        elif call.is_late or call.method == "Maintenance/Snapshot" or not hasattr(response, "header"):
            yield "ok"
        else:
            words = ["ok", "fresh" if response.header.revision > self.old_revision else "stale"]
            words += [kv.value.decode() for kv in getattr(response, "kvs", ())]
            if call.method == "KV/Txn":
                words.append(str(response.succeeded))
            if call.method == "Maintenance/Status":
                words += response.errors
            yield " ".join(words)


def describe_error(code, message):
    is_from_network = code is grpc.StatusCode.UNAVAILABLE and not message.startswith(
        ("etcdserver", "context")
    )
    return "unreachable" if is_from_network else f"{code.name}: {message.removeprefix('etcdserver: ')}"


def _raise_if_failed(future):
    if future.done():
        future.result()
