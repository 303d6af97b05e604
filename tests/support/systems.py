"""Fixtures that make rusd take its macOS code paths.  They can't show how macOS itself behaves."""

import pytest

from rusd.environment import system
from rusd.environment.system import sleep

needs_psutil = pytest.mark.skipif(not system.has_psutil(), reason="psutil doesn't work here")


@pytest.fixture
def like_macos(monkeypatch):
    monkeypatch.setattr(system, "IS_LINUX", False)
    monkeypatch.setattr(system, "IS_MACOS", True)
    monkeypatch.setattr(system, "HAS_PROC", False)
    monkeypatch.setattr(sleep, "HAS_EXACT_EVIDENCE", False)


@pytest.fixture(params=["this system", "like macOS"])
def each_system(request):
    if request.param == "like macOS":
        request.getfixturevalue("like_macos")
