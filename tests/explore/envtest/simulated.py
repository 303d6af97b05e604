"""A fake envtest suite, with a cache and a controller.  It uses the real interceptor on simulated time."""

import json
from collections import defaultdict
from contextlib import suppress

import attrs
import trio

from etcdpb import rpc_pb2
from rusd.control import Control, ControlHooks, Faults, LeaseClock
from rusd.explore.envtest.history import KubeHistory, KubeStep
from rusd.explore.envtest.interceptor import WriteInterceptor
from rusd.explore.envtest.output import Report
from rusd.explore.envtest.plan import Settings
from rusd.explore.envtest.result import SuiteResult
from rusd.explore.envtest.search import SuiteSearch
from rusd.explore.envtest.signature import Verb
from rusd.explore.envtest.suite import Package, SuiteRun
from rusd.rpc.grpc import StatusError
from rusd.testing import TrioClock
from tests.support.inprocess import running

APP = "apps/shop"
POD = "pods/shop"
OWNED = {"ownerReferences": [{"kind": "App", "name": "shop", "uid": "shop"}]}
RESOURCES = ("apps", "pods", "secrets")


class ConflictError(Exception):
    pass


class Cluster:
    """Writes objects as the API server does.  Objects are named by paths such as ``apps/shop``."""

    def __init__(self, etcd, refused):
        self._etcd, self._refused = etcd, refused
        self.is_in_pass = False
        self.notes = {}  # shared by a test and its controller
        self._changed = trio.Event()
        self.cache = {}

    async def list(self, prefix):
        return _objects((await self._etcd.get(*_range(prefix))).kvs)

    async def get(self, path):
        return (await self.list(path)).get(path)

    async def create(self, path, metadata=(), **fields):
        resource, name = path.split("/")
        metadata = {"name": name, "uid": name, **dict(metadata)}
        return await self.update(path, {"kind": resource[:-1].title(), "metadata": metadata}, **fields)

    async def put(self, path, value):
        await self._write(path, {}, {"request_put": {"key": _range(path)[0], "value": value}})

    async def mark_deleted(self, path, old, finalizers=()):
        marks = {"deletionTimestamp": "now", "deletionGracePeriodSeconds": 0, "finalizers": finalizers}
        await self.update(path, old, metadata=old["metadata"] | marks)

    async def delete_pod(self, path, old):
        await self.mark_deleted(path, old)
        await self.delete(path, await self.get(path))

    async def update(self, path, old, **fields):
        value = json.dumps({**old, **fields, "revision": None}).encode()
        revision = await self._write(path, old, {"request_put": {"key": _range(path)[0], "value": value}})
        return {**old, **fields, "revision": revision}

    async def delete(self, path, old):
        await self._write(path, old, {"request_delete_range": {"key": _range(path)[0]}})

    async def _write(self, path, old, operation):
        await trio.sleep(0.005)
        compare = {"key": _range(path)[0], "target": "MOD", "mod_revision": old.get("revision", 0)}
        request = rpc_pb2.TxnRequest(compare=[compare], success=[operation])
        if not (response := await self._etcd.call("KV/Txn", request)).succeeded:
            self._refused(path, "Conflict" if "revision" in old else "AlreadyExists")
            resource, name = path.split("/")
            raise ConflictError(f'{resource} "{name}": the object has been modified')
        return response.header.revision

    async def inform(self, resource):
        key, end = _range(f"{resource}/")
        while True:
            listed = await self._etcd.get(key, end)
            others = {path: each for path, each in self.cache.items() if not path.startswith(resource)}
            self.cache = others | _objects(listed.kvs)
            self._changed.set()
            create = {"key": key, "range_end": end, "start_revision": listed.header.revision + 1}
            async with self._etcd.open("Watch/Watch") as watch:
                await watch.send(rpc_pb2.WatchRequest(create_request=create))
                while not (response := await watch.receive()).canceled:
                    for event in response.events:
                        self.cache.pop(_path(event.kv), None)
                        self.cache |= _objects([event.kv] if event.kv.value else [])
                        self._changed.set()
            await trio.sleep(1)

    async def control(self, reconcile):
        """Call ``reconcile`` after each event, after an error, and after any delay that it returns."""
        while True:
            self._changed, seconds = trio.Event(), 0.1
            self.is_in_pass = True
            with suppress(ConflictError, StatusError):
                seconds = await reconcile(self, self.cache.get("apps/shop")) or 3600
            self.is_in_pass = False
            with trio.move_on_after(seconds):
                await self._changed.wait()
            await trio.sleep(0.001)  # so that events that arrive together are seen together


@attrs.define
class Suite:
    """Stands in for the explorer's ``SuiteCommand``."""

    reconcile: object
    tests: dict
    watched: tuple = RESOURCES
    status: int = 0
    fixed_ports: tuple = ()
    has_dumps: bool = True
    runs: list = attrs.Factory(list)  # each run's plan and focus

    async def find_packages(self, only):
        return [Package(".", (), ".", {}, "")]

    async def run(self, package, plan, focus, seconds):
        clock, steps, reports, name = TrioClock(), defaultdict(list), {}, ""
        self.runs.append((plan, focus))

        def refused(path, error):
            step = KubeStep(trio.current_time(), Verb.REFUSE, path.split("/")[0], f"/registry/{path}")
            steps[name].append(attrs.evolve(step, request="update", error=error))

        def dump():
            if self.has_dumps:
                reports[name].blocked_at = "suite_test.go:7" if cluster.is_in_pass else ""
                reports[name].is_controller_writing = cluster.is_in_pass
            nursery.cancel_scope.cancel()

        faults = Faults(clock)
        async with running(clock=clock, hooks=ControlHooks(faults)) as etcd, trio.open_nursery() as nursery:
            control, cluster = Control(etcd.server, faults, LeaseClock(clock)), Cluster(etcd, refused)
            interceptor = WriteInterceptor(
                control,
                plan,
                lambda: name,
                lambda test, step: steps[test].append(step),
                trio.current_time,
                dump_goroutines=dump,
            )
            nursery.start_soon(interceptor.run)
            nursery.start_soon(cluster.control, self.reconcile)
            for resource in self.watched:
                nursery.start_soon(cluster.inform, resource)
            await trio.sleep(0.1)
            for name, test in self.tests.items():
                if (name in focus or not focus) and f"^{name}$" not in "".join(package.arguments):
                    await _run_test(test, cluster, reports.setdefault(name, Report()))
                    if reports[name].has_crashed:
                        break
            nursery.cancel_scope.cancel()
        tests = {name: KubeHistory(name, each, steps[name]) for name, each in reports.items()}
        return SuiteRun(tests, self.watched, self.fixed_ports, serves_metrics=8080 in self.fixed_ports)


async def until(condition):
    with trio.fail_after(5):
        while not await condition():
            await trio.sleep(0.25)


async def creates(cluster):
    await cluster.create(APP)


async def checks(cluster, seconds=5):
    with trio.fail_after(seconds):
        while "status" not in await cluster.get(APP):
            await trio.sleep(0.25)


async def gets_ready(cluster, seconds=5):
    await creates(cluster)
    await cluster.create("secrets/key", data="old-secret")
    await checks(cluster, seconds)


async def ready(cluster, app):
    if app and "status" not in app:
        await cluster.update(APP, app, status="ready")


async def search(reconcile, tests=None, **settings):
    return await search_suite(Suite(reconcile, tests or {"TestReady": gets_ready}), **settings)


async def search_suite(suite, baseline=None, **settings):
    result = SuiteResult(baseline, print, "explore --faults {}".format)
    await SuiteSearch(suite, Settings(**settings), result).run()
    return result


def signs(result):
    return {row.sign for row in result.rows()}


async def _run_test(test, cluster, report):
    try:
        await test(cluster)
    except (AssertionError, trio.TooSlowError, ConflictError, SystemError) as error:  # but not StatusError
        report.has_failed, report.failed_at = True, trio.current_time()
        report.has_crashed, report.message = (
            isinstance(error, SystemError),
            str(error).splitlines()[:1] or ["timed out"],
        )


def _range(prefix):
    return f"/registry/{prefix}".encode(), f"/registry/{prefix[:-1]}{chr(ord(prefix[-1]) + 1)}".encode()


def _path(kv):
    return kv.key.decode().removeprefix("/registry/")


def _objects(kvs):
    return {
        _path(kv): json.loads(kv.value) | {"revision": kv.mod_revision} for kv in kvs if kv.value[:1] == b"{"
    }
