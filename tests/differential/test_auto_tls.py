"""A generated certificate is valid for the same hosts as etcd's."""

from pathlib import Path

import pytest
from cryptography import x509

from tests.support.processes import Server, kind_under_test


def test_a_generated_certificate_has_the_names_of_unix_sockets(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    urls = "https://127.0.0.1:0,unixs://etcd.sock,unixs://named:1,unixs://run/inner"
    flags = ["--auto-tls", f"--listen-client-urls={urls}", "--advertise-client-urls=https://127.0.0.1:1"]
    for side, kind in (("reference", "etcd"), ("actual", kind_under_test())):
        folder = tmp_path / side
        (folder / "run").mkdir(parents=True)
        monkeypatch.chdir(folder)
        with Server(kind, folder, flags, sync=False, secure=True):
            [path] = folder.rglob("cert.pem")
        extensions = x509.load_pem_x509_certificate(path.read_bytes()).extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        assert {str(name.value) for name in names} == {"127.0.0.1", "etcd.sock", "named", "run"}, side
