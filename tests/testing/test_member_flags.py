"""Each server flag either takes effect in ``rusd cluster`` and ``rusd run``, or the user is told why not."""

import json
import re
import ssl
from argparse import Namespace
from pathlib import Path
from urllib.request import urlopen

import pytest

import rusd
from rusd.config import FLAGS
from rusd.config.old_flags import GATE_FLAGS, RENAMED
from rusd.config.parsing import KINDS
from rusd.testing import Cluster, Etcd
from rusd.testing.certificates import write_certificates
from rusd.testing.cluster_command import make_cluster
from rusd.testing.member_flags import read_settings

ANY_PORT = "http://127.0.0.1:0"
VALUES = ("7", "7s", "true", ANY_PORT, "LeaseCheckpoint=true", "existing", "on")
REFUSED = (
    r"(data|wal)-dir|.*-peer-urls|initial-cluster(-state)?|discovery(-srv|-endpoints|-token)?|proxy|version"
    r"|(cert|key|trusted-ca|client-crl)-file|auto-tls|cipher-suites|tls-m..-version"
    r"|client-cert-(auth|allowed-.*)"
)
SINGLE_MEMBER_ONLY = r"name|(?!listen-client-urls).*-urls"


def example(name: str) -> str:
    for value in VALUES:
        try:
            KINDS[name].read(value)
        except ValueError:
            continue
        return value
    return FLAGS[name].kind.show(FLAGS[name].default)


def cluster_with(*flags: str, members: int = 1):
    return make_cluster(
        Namespace(members=members, frozen_time=False, tls=False, auth=False), flags, is_quiet=True
    )


@pytest.mark.parametrize("size", [1, 3])
def test_each_flag_becomes_a_setting_or_gets_an_explanation(size: int) -> None:
    for name in KINDS.keys() - {"config-file"}:
        words, present = [f"--{name}={example(name)}"], RENAMED.get(name, name)
        if re.fullmatch(REFUSED, name) or (size > 1 and re.fullmatch(SINGLE_MEMBER_ONLY, name)):
            with pytest.raises(ValueError, match=f"{name}.*: .+"):
                read_settings(words, size, tls=False)
            continue
        settings, warnings = read_settings(words, size, tls=False)
        if name in GATE_FLAGS:
            assert settings["feature_gates"] == {GATE_FLAGS[name]: True}
        elif name == "debug":
            assert settings["log_level"] == "debug"
        elif not re.search(f"-{present}.* (has no effect: |is no longer supported)", "\n".join(warnings)):
            assert settings[FLAGS[present].attribute] == KINDS[name].read(example(name))


def test_the_flags_that_only_a_process_reads_are_known() -> None:
    """A member runs without ``server/process.py``, so the cluster has to do what that does for a flag."""
    source = Path(rusd.__file__).with_name("server").joinpath("process.py").read_text()
    read = set(re.findall(r"config\.(\w+)", source))
    known = r"log_.*|control.*|frozen_time|ready_file|end_with_parent|unsafe_no_fsync|host_whitelist"
    for_greeting = {"auto_tls", "cert_file", "client_cert_auth", "trusted_ca_file"}
    assert {name for name in read if not re.fullmatch(known, name)} == for_greeting


def test_process_level_flags_take_effect(tmp_path: Path) -> None:
    log, ready = tmp_path / "log", tmp_path / "ready"
    flags = (f"--log-outputs={log}", f"--ready-file={ready}", "--control-token=mine", "--frozen-time")
    with cluster_with(*flags, "--control=127.0.0.1:0", members=3) as cluster:
        assert cluster[0].lease_clock.monotonic() == cluster[0].lease_clock.monotonic()
        assert json.loads(ready.read_text())["control_token"] == "mine"
        assert cluster.warnings == []
    lines = [json.loads(line) for line in log.read_text().splitlines()]
    starts = [line for line in lines if line["msg"] == "starting an etcd server"]
    assert sorted(line["initial-advertise-peer-urls"] for line in starts) == [
        [f"http://peer{index}.invalid:2380"] for index in range(3)
    ]


def test_a_single_member_takes_its_name_and_its_addresses_from_a_file(tmp_path: Path) -> None:
    file = tmp_path / "etcd.yaml"
    file.write_text(f"name: mine\nlisten-client-urls: {ANY_PORT}\nlisten-metrics-urls: {ANY_PORT}")
    with cluster_with(f"--config-file={file}") as cluster:
        assert cluster[cluster.leader].server.name == "mine"
        cluster.restart()
        for url in (*cluster.urls, *cluster[0].server.metrics_urls):
            urlopen(f"{url}/health").close()


@pytest.mark.parametrize("flag", ["--log-outputs", "--ready-file"])
def test_an_unwritable_file_is_refused(flag: str, tmp_path: Path) -> None:
    with pytest.raises(rusd.StartError, match="No such file"), cluster_with(f"{flag}={tmp_path}/no/file"):
        pass


def test_a_tls_setting_is_refused_if_clients_could_ignore_it() -> None:
    for kind in Etcd, Cluster:
        with pytest.raises(ValueError, match="client_cert_auth needs TLS: add tls=True"):
            kind(client_cert_auth="true")
    for flags in (["--client-cert-auth=false"], ["--client-cert-auth", f"--listen-client-urls={ANY_PORT}"]):
        assert "has no effect" in read_settings(flags, 1, tls=False)[1][0]  # as on etcd


@pytest.mark.full
@pytest.mark.parametrize(("members", "host"), [(3, "127.0.0.1"), (2, "localhost"), (1, "127.0.0.1")])
def test_all_members_serve_the_users_certificates(members: int, host: str, tmp_path: Path) -> None:
    write_certificates(tmp_path, client="root")
    context = ssl.create_default_context(cafile=tmp_path / "ca.crt")
    context.load_cert_chain(tmp_path / "client.crt", tmp_path / "client.key")
    files = {"cert": "server.crt", "key": "server.key", "trusted-ca": "ca.crt"}
    flags = [f"--{flag}-file={tmp_path / name}" for flag, name in files.items()]
    with cluster_with(*flags, f"--listen-client-urls=https://{host}:0", members=members) as cluster:
        cluster.restart(cluster.add_member())
        assert cluster.warnings == []
        assert len(set(cluster.urls)) == members + 1
        with urlopen(f"{cluster.urls[-1]}/v3/cluster/member/list", b"{}", context=context) as response:
            advertised = [url for member in json.load(response)["members"] for url in member["clientURLs"]]
        assert sorted(advertised) == sorted(cluster.urls)
        for url in (*cluster.urls, *cluster.address_for("worker").urls):
            assert url.startswith("https://")
            urlopen(f"{url}/version", context=context).close()


@pytest.mark.parametrize("urls", ["https://127.0.0.1:2379", "unix://etcd:0", f"{ANY_PORT},http://[::1]:0"])
def test_members_cannot_share_other_client_urls(urls: str) -> None:
    with pytest.raises(ValueError, match="pass one URL with port 0"):
        read_settings([f"--listen-client-urls={urls}"], 3, tls=False)
