"""A Kubernetes control plane on the loopback interface: API server, controller manager and scheduler.

The programs are the real ones, from the folder in ``KUBEBUILDER_ASSETS``.  There is one node, whose kubelet
is a thread that runs no containers.
"""

import contextlib
import http.client
import json
import os
import secrets
import shutil
import ssl
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.servers import BenchmarkError
from rusd.testing.certificates import Authority
from rusd.testing.ports import free_port
from rusd.testing.process import GUARD

PROGRAMS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
TIMEOUT_SECONDS = 180.0
POLL_SECONDS = 0.05
HOST = "127.0.0.1"

Object = dict[str, Any]

_CONTROLLER_FLAGS = (
    "--secure-port=0",
    # The defaults are 20 and 50 requests per second, which would dominate the timings.
    "--kube-api-qps=1000",
    "--kube-api-burst=1000",
    # They exit if they can't renew their lease in time, and nothing here would restart them.
    "--leader-elect-lease-duration=300s",
    "--leader-elect-renew-deadline=200s",
)


def find_programs() -> Path:
    """Return the folder of the programs.  Raises :class:`BenchmarkError` if one is missing."""
    folder = Path(os.environ.get("KUBEBUILDER_ASSETS", "")).resolve()
    for name in PROGRAMS:
        if not (folder / name).is_file():
            raise BenchmarkError(
                f"{name} is not in KUBEBUILDER_ASSETS; set it to the bin folder of conda-forge's "
                "kubernetes-server"
            )
    return folder


class ApiError(BenchmarkError):
    """A request failed.  ``status`` is the HTTP status, or 0 if there was no response."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class Api:
    """A client of the API server, for one thread.  Its methods raise :class:`ApiError`."""

    def __init__(self, port: int, authority: Path, token: str) -> None:
        tls = ssl.create_default_context(cafile=authority)
        self._connect = partial(http.client.HTTPSConnection, HOST, port, timeout=TIMEOUT_SECONDS, context=tls)
        self._connection = self._connect()
        self._token = token

    def request(self, method: str, path: str, body: Object | None = None) -> bytes:
        """Send one request, and return the response's body."""
        with self._response(self._connection, method, path, body) as response:
            return response.read()

    def find(self, path: str) -> Object | None:
        """Return an object, or ``None`` if it does not exist."""
        try:
            found: Object = json.loads(self.request("GET", path))
        except ApiError as error:
            if error.status != http.HTTPStatus.NOT_FOUND:
                raise
            return None
        return found

    def watch(self, path: str) -> Iterator[tuple[str, Object]]:
        """Yield the type and the object of each event.  Existing objects come first, as ``ADDED``."""
        with (
            contextlib.closing(self._connect()) as connection,
            self._response(connection, "GET", f"{path}?watch=true", None) as response,
        ):
            for line in response:
                event = json.loads(line)
                if event["type"] == "ERROR":
                    raise ApiError(event["object"]["code"], f"watch {path}: {event['object']['message']}")
                yield event["type"], event["object"]

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()

    @contextlib.contextmanager
    def _response(
        self, connection: http.client.HTTPConnection, method: str, path: str, body: Object | None
    ) -> Iterator[http.client.HTTPResponse]:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": kind}
        try:
            connection.request(method, path, None if body is None else json.dumps(body).encode(), headers)
            with connection.getresponse() as response:
                if response.status >= http.HTTPStatus.BAD_REQUEST:
                    raise ApiError(response.status, f"{method} {path}: {response.read().decode()}")
                yield response
        except (OSError, http.client.HTTPException, json.JSONDecodeError) as error:
            connection.close()  # the next request opens it again
            raise ApiError(0, f"{method} {path}: {error!r}") from error


class Kubelet(threading.Thread):
    """Reports each scheduled pod as ready, and confirms the deletion of pods."""

    def __init__(self, api: Api) -> None:
        super().__init__(name="kubelet", daemon=True)
        self._api = api
        self._stopping = threading.Event()
        self.images: dict[str, str] = {}
        """The image of each pod that exists, by the pod's path."""

    def run(self) -> None:
        with contextlib.closing(self._api):
            while not self._stopping.wait(POLL_SECONDS):
                self.images = {}
                with contextlib.suppress(ApiError):  # the next watch starts with all pods again
                    for kind, pod in self._api.watch("/api/v1/pods"):
                        self._handle(kind, pod)

    def stop(self) -> None:
        """Stop the thread.  Stop the API server first, because that closes the watch."""
        self._stopping.set()
        if self.is_alive():
            self.join(TIMEOUT_SECONDS)

    def _handle(self, kind: str, pod: Object) -> None:
        metadata = pod["metadata"]
        path = f"/api/v1/namespaces/{metadata['namespace']}/pods/{metadata['name']}"
        if kind == "DELETED":
            self.images.pop(path, None)
            return
        self.images[path] = pod["spec"]["containers"][0]["image"]
        # A DELETE is two writes.  The first sets the grace period to 0, and the second can fail.
        grace = metadata.get("deletionGracePeriodSeconds")
        try:
            if grace or (grace == 0 and kind == "ADDED"):
                self._api.request("DELETE", path, {"gracePeriodSeconds": 0})
            elif "nodeName" in pod["spec"] and pod["status"]["phase"] == "Pending":
                ready = {"type": "Ready", "status": "True"}
                status = {"phase": "Running", "hostIP": HOST, "podIP": HOST, "conditions": [ready]}
                self._api.request("PATCH", f"{path}/status", {"status": status})
        except ApiError as error:
            if error.status != http.HTTPStatus.NOT_FOUND:
                raise


class ControlPlane:
    """The control plane's programs, which keep their data in the etcd at ``urls`` and files in ``folder``.

    As a context manager, it starts them and waits until pods can run.  On exit, it kills them and deletes the
    folder.  Its methods retry after an error, and raise :class:`BenchmarkError` after three minutes.
    """

    def __init__(self, urls: Sequence[str], folder: Path) -> None:
        self._programs = find_programs()
        self._urls = urls
        self._folder = folder = folder.resolve()
        folder.mkdir(parents=True)
        self._authority = Authority(folder)
        self._port, self._token = free_port(), secrets.token_hex()
        self._cleanup = contextlib.ExitStack()
        self.api = Api(self._port, self._authority.cert, self._token)
        self.kubelet = Kubelet(Api(self._port, self._authority.cert, self._token))
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> ControlPlane:
        self._cleanup.callback(shutil.rmtree, self._folder)
        self._cleanup.callback(self.api.close)
        self._cleanup.callback(self.kubelet.stop)
        try:
            self._start_api_server()
            self._start_controllers()
            self._add_node()
        except BaseException:
            self._cleanup.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    # -- what a user does ----------------------------------------------------------------------

    def add_namespace(self, name: str) -> None:
        """Create a namespace, and wait until it accepts pods."""
        self._create("/api/v1/namespaces", {"metadata": {"name": name}})
        account = f"/api/v1/namespaces/{name}/serviceaccounts/default"
        self.wait_until(f"namespace {name} has its service account", lambda: self.api.find(account))

    def delete_namespace(self, name: str) -> None:
        """Delete a namespace, and wait until it is gone with all its objects."""
        path = f"/api/v1/namespaces/{name}"
        self._change("DELETE", path, None, done=http.HTTPStatus.NOT_FOUND)
        self.wait_until(f"namespace {name} is gone", lambda: self.api.find(path) is None)

    def deploy(self, namespace: str, image: str) -> None:
        """Create the only Deployment of the cluster, and wait for its one pod."""
        labels = {"app": "web"}
        template = {"metadata": {"labels": labels}, **_pod(image)}
        spec = {"replicas": 1, "selector": {"matchLabels": labels}, "template": template}
        self._create(_deployments(namespace), {"metadata": {"name": "web"}, "spec": spec})
        self._wait_for_rollout(namespace)

    def scale(self, namespace: str, pods: int) -> None:
        """Change the number of pods, and wait until they are ready."""
        self._change("PATCH", f"{_deployments(namespace)}/web", {"spec": {"replicas": pods}})
        self._wait_for_rollout(namespace)

    def update(self, namespace: str, image: str) -> None:
        """Change the image, and wait until the rolling update has replaced all pods."""
        self._change("PATCH", f"{_deployments(namespace)}/web", {"spec": {"template": _pod(image)}})
        self._wait_for_rollout(namespace)

    def wait_until[T](self, goal: str, attempt: Callable[[], T | None]) -> T:
        """Call ``attempt`` until its result is true, and return it.  ``goal`` is for the error message."""
        deadline, failure = time.monotonic() + TIMEOUT_SECONDS, "no request failed"
        while time.monotonic() < deadline:
            self._check_processes()
            try:
                if result := attempt():
                    return result
            except ApiError as error:
                failure = str(error)
            time.sleep(POLL_SECONDS)
        raise BenchmarkError(f"timed out after {TIMEOUT_SECONDS:.0f} s waiting until {goal}; {failure}")

    def _wait_for_rollout(self, namespace: str) -> None:
        path = f"{_deployments(namespace)}/web"
        spec = self.wait_until("the Deployment exists", lambda: self.api.find(path))["spec"]
        image = spec["template"]["spec"]["containers"][0]["image"]

        def is_complete() -> bool:
            # The kubelet is asked first, because each GET is a read in etcd.
            if list(self.kubelet.images.values()) != [image] * spec["replicas"]:
                return False
            status = json.loads(self.api.request("GET", path))["status"]
            counts = ("replicas", "updatedReplicas", "availableReplicas")
            return all(status.get(count) == spec["replicas"] for count in counts)

        try:
            self.wait_until("all pods of the Deployment are ready", is_complete)
        except BenchmarkError as error:
            pods = dict(Counter(list(self.kubelet.images.values())))
            raise BenchmarkError(f"{error}\npods by image: {pods}") from None

    def _create(self, path: str, body: Object) -> None:
        self._change("POST", path, body, done=http.HTTPStatus.CONFLICT)

    def _change(self, method: str, path: str, body: Object | None, done: int | None = None) -> None:
        """Make a change.  The status ``done`` means that an earlier attempt succeeded despite its error."""

        def attempt() -> bool:
            try:
                self.api.request(method, path, body)
            except ApiError as error:
                if error.status != done:
                    raise
            return True

        self.wait_until(f"{method} {path} succeeds", attempt)

    # -- the programs --------------------------------------------------------------------------

    def _start_api_server(self) -> None:
        identity = self._authority.issue("kube-apiserver", hosts=[HOST])
        tokens = self._folder / "tokens.csv"
        tokens.write_text(f"{self._token},admin,admin,system:masters\n")
        self._launch(
            "kube-apiserver",
            f"--etcd-servers={','.join(self._urls)}",
            f"--bind-address={HOST}",
            f"--advertise-address={HOST}",
            f"--secure-port={self._port}",
            "--endpoint-reconciler-type=none",  # the others refuse an address on the loopback interface
            "--service-cluster-ip-range=127.0.1.0/24",
            f"--tls-cert-file={identity.cert}",
            f"--tls-private-key-file={identity.key}",
            f"--token-auth-file={tokens}",
            "--authorization-mode=RBAC",
            f"--service-account-issuer=https://{HOST}:{self._port}",
            f"--service-account-key-file={identity.cert}",
            f"--service-account-signing-key-file={identity.key}",
        )
        self.wait_until("the API server is ready", lambda: self.api.request("GET", "/readyz"))

    def _start_controllers(self) -> None:
        cluster = {
            "server": f"https://{HOST}:{self._port}",
            "certificate-authority": str(self._authority.cert),
        }
        config = {
            "clusters": [{"name": "local", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self._token}}],
            "contexts": [{"name": "local", "context": {"cluster": "local", "user": "admin"}}],
            "current-context": "local",
        }
        file = self._folder / "kubeconfig"
        file.write_text(json.dumps(config))
        self._launch("kube-scheduler", f"--kubeconfig={file}", *_CONTROLLER_FLAGS)
        self._launch(
            "kube-controller-manager",
            f"--kubeconfig={file}",
            *_CONTROLLER_FLAGS,
            "--node-monitor-grace-period=24h",  # because the kubelet sends no heartbeats
            f"--flex-volume-plugin-dir={self._folder / 'plugins'}",  # it would make a folder in /usr
        )

    def _add_node(self) -> None:
        status = {
            "capacity": {"cpu": "1000", "memory": "1000Gi", "pods": "1000"},
            "addresses": [{"type": "InternalIP", "address": HOST}],
            "conditions": [{"type": "Ready", "status": "True"}],
        }
        self._create("/api/v1/nodes", {"metadata": {"name": "node"}, "status": status})
        self.kubelet.start()
        self.wait_until(
            "the controller manager has removed the new node's taint",
            lambda: not json.loads(self.api.request("GET", "/api/v1/nodes/node"))["spec"].get("taints"),
        )

    def _launch(self, name: str, *flags: str) -> None:
        """Start a program, which never outlives this process."""
        guard = self._cleanup.enter_context(subprocess.Popen(GUARD, stdin=subprocess.PIPE, process_group=0))
        with (self._folder / f"{name}.log").open("wb") as log:
            process = subprocess.Popen(
                [self._programs / name, *flags],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={},  # without the settings of a proxy or of another cluster
                process_group=guard.pid,
            )
        self._cleanup.enter_context(process)
        self._cleanup.callback(process.kill)
        self.processes[name] = process

    def _check_processes(self) -> None:
        for name, process in self.processes.items():
            if process.poll() is not None:
                lines = (self._folder / f"{name}.log").read_text(errors="replace").splitlines()
                raise BenchmarkError(
                    "\n".join([f"{name} exited with status {process.returncode}:", *lines[-20:]])
                )


def _deployments(namespace: str) -> str:
    return f"/apis/apps/v1/namespaces/{namespace}/deployments"


def _pod(image: str) -> Object:
    return {"spec": {"containers": [{"name": "web", "image": image}]}}
