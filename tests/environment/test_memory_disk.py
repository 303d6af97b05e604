"""How an in-memory disk with ``can_crash=False`` differs from one that can lose power."""

from rusd.environment.memory import MemoryDisk


def test_a_disk_that_cannot_crash_remembers_nothing_but_its_files() -> None:
    disk = MemoryDisk(can_crash=False)
    file = disk.open("/log", create=True)
    file.write_at(0, b"some bytes")
    file.write_at(5000, b"more")
    file.write_at(5, b"text")
    assert len(disk.unsynced()) == 2  # the new name and the new length, but no content
    again = disk.copy()
    assert again.open("/log").read_at(0, 10) == b"some texts"
    assert again.open("/log").read_at(4999, 10) == b"\0more"
    assert not again.wants_space_prepared
