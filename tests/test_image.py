"""The image takes the commands that people give to etcd's.

No Docker is needed: a container is the command with the variables and the working directory of the
``Dockerfile``, in a network namespace of its own.  Its absolute paths are moved into a folder of the test.
"""

import json
import re
import shlex
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

import pytest
import yaml

from rusd.config import Config, UsageError, format_urls, parse
from tests.support.tools import etcd_binary, missing, program

ROOT = Path(__file__).parents[1]
STAGE = (ROOT / "Dockerfile").read_text().replace("\\\n", " ").rpartition("\nFROM ")[2]


def instruction(name: str) -> str:
    (arguments,) = re.findall(rf"(?m)^{name} (.*)", STAGE)
    return arguments


ENVIRONMENT = dict(pair.split("=", 1) for pair in instruction("ENV").split())
READY = "ready to serve client requests"


class Container(NamedTuple):
    """``line`` is the log line that its user waits for, and ``data`` is the resulting data directory."""

    command: str = " ".join(yaml.safe_load(instruction("CMD")))
    environment: Mapping[str, str] = {}
    data: str = "/var/lib/etcd"
    line: str = READY
    file: str = ""


CLIENTS = "--listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://0.0.0.0:2379"
MILVUS = {
    "ETCD_AUTO_COMPACTION_MODE": "revision",
    "ETCD_AUTO_COMPACTION_RETENTION": "1000",
    "ETCD_QUOTA_BACKEND_BYTES": "4294967296",
    "ETCD_SNAPSHOT_COUNT": "50000",
}


def member(name: str) -> str:
    """Return the flags that Testcontainers for Go and jetcd pass to a cluster member."""
    return (
        f"--name {name} --initial-advertise-peer-urls http://{name}:2380 "
        "--listen-peer-urls http://0.0.0.0:2380 "
        "--initial-cluster a=http://a:2380,b=http://b:2380,c=http://c:2380 --initial-cluster-state new "
        "--initial-cluster-token secret --listen-client-urls http://0.0.0.0:2379"
    )


USES: dict[str, list[Container]] = {
    "no arguments": [Container()],
    "our compose.yaml": [
        Container(environment=service["environment"])
        for service in yaml.safe_load((ROOT / "compose.yaml").read_text())["services"].values()
    ],
    "a configuration file": [
        Container(
            "etcd --config-file /etcd.yml",
            data="/var/lib/etcd/a.etcd",
            file="name: a\ndata-dir:\nlog-format: ''\nlisten-client-urls: http://0.0.0.0:2379",
        )
    ],
    # testcontainers/testcontainers-go, modules/etcd/etcd.go
    "Testcontainers for Go": [Container(f"etcd --name=default {CLIENTS}")],
    "Testcontainers for Go, a cluster": [
        Container(
            f"etcd {member(name)} --advertise-client-urls=http://{name}:2379 --data-dir=/data.etcd",
            data="/data.etcd",
        )
        for name in "abc"
    ],
    # testcontainers/testcontainers-node, packages/modules/etcd/src/etcd-container.ts
    "Testcontainers for Node": [
        Container(
            "etcd --name etcd-test --initial-advertise-peer-urls http://0.0.0.0:2380 "
            f"--listen-peer-urls http://0.0.0.0:2380 {CLIENTS}",
            line='"status":"SERVING"',
        )
    ],
    # testcontainers/testcontainers-java, MilvusContainerTest.java; it has no module for etcd
    "Testcontainers for Java": [
        Container(
            "etcd -advertise-client-urls=http://127.0.0.1:2379 -listen-client-urls=http://0.0.0.0:2379 "
            "--data-dir=/etcd",
            MILVUS,
            "/etcd",
        )
    ],
    # etcd-io/jetcd, jetcd-launcher, EtcdContainer.java
    "jetcd": [
        Container(
            f"etcd {member(name)} --advertise-client-urls http://0.0.0.0:2379 --data-dir /tmp/etcd-data",
            {"ETCD_LOG_LEVEL": "info", "ETCD_LOGGER": "zap"},
            "/tmp/etcd-data",
        )
        for name in "abc"
    ],
    # milvus-io/milvus, deployments/docker/standalone/docker-compose.yml
    "Milvus": [
        Container(
            "etcd -advertise-client-urls=http://127.0.0.1:2379 -listen-client-urls http://0.0.0.0:2379 "
            "--data-dir /etcd",
            MILVUS,
            "/etcd",
        )
    ],
    # apache/apisix-docker, example/docker-compose-arm64.yml
    "APISIX": [
        Container(
            environment={
                "ETCD_UNSUPPORTED_ARCH": "arm64",
                "ETCD_ENABLE_V2": "true",
                "ALLOW_NONE_AUTHENTICATION": "yes",
                "ETCD_ADVERTISE_CLIENT_URLS": "http://0.0.0.0:2379",
                "ETCD_LISTEN_CLIENT_URLS": "http://0.0.0.0:2379",
                "ETCD_DATA_DIR": "/etcd-data",
            },
            data="/etcd-data",
        )
    ],
    # traefik/traefik, integration/resources/compose/etcd.yml
    "Traefik": [
        Container("etcd --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://0.0.0.0:2380")
    ],
    "the whole path, and a relative directory": [
        Container(f"/usr/local/bin/etcd {CLIENTS} --data-dir data", data="/var/lib/etcd/data")
    ],
}


def configure(container: Container, *existing: str) -> Config:
    environment = ENVIRONMENT | dict(container.environment)
    words = container.command.split()[1:]
    return parse(words, environment, lambda _: container.file, exists=existing.__contains__).config


@pytest.mark.parametrize("use", USES)
def test_the_server_listens_on_all_addresses_and_has_its_data_in_the_expected_place(use: str) -> None:
    for container in USES[use]:
        config = configure(container)
        assert format_urls(config.listen_client_urls) == "http://0.0.0.0:2379"
        assert Path(instruction("WORKDIR"), config.directory) == Path(container.data)


def test_a_member_that_etcds_image_left_in_the_volume_is_used() -> None:
    assert configure(Container("etcd --name a"), "a.etcd/member").directory == "a.etcd"
    assert configure(Container(), "default.etcd/member", "/var/lib/etcd/member").directory == "/var/lib/etcd"
    assert configure(Container("etcd --data-dir /b"), "default.etcd/member").directory == "/b"


def test_a_server_with_port_0_does_not_advertise_the_default_port() -> None:
    config = configure(Container("rusd --listen-client-urls http://127.0.0.1:0"))
    assert config.advertise_client_urls == config.listen_client_urls


def test_a_malformed_default_is_refused_by_name() -> None:
    with pytest.raises(UsageError, match="RUSD_DEFAULT_MAX_TXN_OPS"):
        configure(Container(environment={"RUSD_DEFAULT_MAX_TXN_OPS": "many"}))


@pytest.mark.full
def test_compose_builds_one_image_and_gives_each_member_its_own_volume() -> None:
    command = [program("docker-compose"), "--file", ROOT / "compose.yaml", "config", "--format", "json"]
    services = json.loads(subprocess.check_output(command, timeout=60))["services"]
    mounts = {name: [(it.get("source"), it["target"]) for it in services[name]["volumes"]] for name in "abc"}
    assert mounts == {name: [(f"data-{name}", instruction("WORKDIR"))] for name in "abc"}
    assert [name for name in services if "build" in services[name]] == ["a"]
    assert {(each["image"], each["pull_policy"]) for each in services.values()} == {("rusd", "never")}


NETWORK = """
set -e
mount -t tmpfs none /run
mount --bind hosts /etc/hosts
ip link add hub type bridge
ip address add 10.0.0.100/24 dev hub
ip link set hub up
connect() {
    ip netns add $1
    ip link add to-$1 master hub up type veth peer name eth0 netns $1
    ip -n $1 address add $2/24 dev eth0
    ip -n $1 link set eth0 up
    ip -n $1 link set lo up
}
"""


def start_command(root: Path, host: str, container: Container) -> str:
    """Create a container's files under ``root``, and return the bash command that starts it."""
    commands = root / "usr/local/bin"
    commands.mkdir(parents=True)
    (commands / "rusd").write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m rusd "$@"\n')
    (commands / "rusd").chmod(0o755)
    for target, link in re.findall(r"ln -s (\S+) /(\S+)", STAGE):
        (root / link).symlink_to(target)
    (root / instruction("COPY").split()[-1].lstrip("/")).symlink_to(etcd_binary("etcdctl"))
    (root / "etcd.yml").write_text(container.file)
    directory = root / instruction("WORKDIR").lstrip("/")
    directory.mkdir(parents=True)
    variables = ENVIRONMENT | dict(container.environment) | {"PATH": "/usr/local/bin"}
    words = [*(f"{name}={value}" for name, value in variables.items()), *container.command.split()]
    moved = [re.sub(r"(^|=)/", rf"\1{root}/", word) for word in words]
    return f"ip netns exec {host} env -C {shlex.join([str(directory), *moved])} 2>{host}.log &"


@pytest.mark.full
@pytest.mark.parametrize("use", USES)
def test_the_container_becomes_healthy_and_serves_outside_clients(use: str, tmp_path: Path) -> None:
    unshare = [program("unshare"), "--map-root-user", "--mount", "--net", "--pid", "--fork", "--kill-child"]
    environment = {"PATH": f"{Path(program('ip')).parent}:/usr/bin:/bin", "PYTHONPATH": str(ROOT)}

    def run(*lines: str) -> subprocess.CompletedProcess[str]:
        command = [*unshare, "bash", "-c", "\n".join([NETWORK, *lines])]
        return subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=120, check=False
        )

    (tmp_path / "hosts").write_text("127.0.0.1 localhost\n10.0.0.1 a\n10.0.0.2 b\n10.0.0.3 c\n")
    if run("connect a 10.0.0.1").returncode:
        missing("this system doesn't let a test have networks of its own")
    containers = dict(zip("abc", USES[use], strict=False))
    starts = [f"connect {host} 10.0.0.{number}" for number, host in enumerate(containers, 1)]
    checks = []
    for host, container in containers.items():
        starts += [start_command(tmp_path / host, host, container), f"pid_{host}=$!"]
        etcdctl = f"{host}/usr/local/bin/etcdctl --dial-timeout 60s --command-timeout 60s"
        checks += [
            f"until grep -qsF {shlex.quote(container.line)} {host}.log",
            f"do kill -0 $pid_{host}; sleep 0.05; done",
            f"ip netns exec {host} {etcdctl} endpoint health",
            f"{etcdctl} --endpoints {host}:2379 put {host} value",
        ]
    done = run(*starts, *checks, f"{etcdctl} --endpoints a:2379 get --prefix '' --print-value-only")

    logs = "".join(path.read_text() for path in tmp_path.glob("*.log"))
    assert done.returncode == 0, done.stderr + logs
    assert done.stdout.count("value") == len(containers)
    for host, container in containers.items():
        assert list((tmp_path / host / container.data.lstrip("/")).glob("member/wal/*.wal"))
