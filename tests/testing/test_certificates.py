"""The files written by the certificate authority that tests and examples use."""

from pathlib import Path

from rusd.testing.certificates import Authority


def test_only_the_owner_can_read_a_key_even_if_its_file_existed(tmp_path: Path) -> None:
    (tmp_path / "alice.key").touch(0o644)
    Authority(tmp_path).issue("alice")
    modes = {path.name: path.stat().st_mode & 0o777 for path in tmp_path.glob("*.key")}
    assert modes == {"ca.key": 0o600, "alice.key": 0o600}


def test_names_that_differ_after_a_dot_get_their_own_files(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    assert [authority.issue(name).cert.name for name in ("db.eu", "db.us")] == ["db.eu.crt", "db.us.crt"]
