"""Chooses the versions of Java and JUnit that the helper is written for.

A flag counts first, then the flag of an earlier run, and then what the project's tests and build show.
"""

import argparse
import os
import re
from collections.abc import Iterator
from pathlib import Path

import attrs

from rusd.vendoring.java_builds import BUILD_FILES, Build, folders_above, java_version, read_build, read_text

KEPT_FLAGS = "// The next run keeps these flags:"

_OLDEST_JAVA = 8
_DEFAULT_JAVA = 17
_WITHOUT_INTERCEPTORS = re.compile(r"5\.[0-4]\b")
_RECORD_PATTERN = re.compile(r"\b(?:instanceof|case)\s+[\w.]*(?:\(.*)?\b(?:Address|Call|Lease|Checkpoint)\(")


@attrs.frozen
class Target:
    """The versions for a helper, the ``flags`` that the next run keeps, and ``notes`` for the user."""

    java: int = _DEFAULT_JAVA
    junit: str = "5"
    flags: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()

    @property
    def features(self) -> dict[str, bool]:
        """The conditions that the templates can test."""
        is_junit4 = self.junit.startswith("4")
        return {
            "records": self.java >= _DEFAULT_JAVA,
            "junit4": is_junit4,
            "jupiter": not is_junit4,
            "interceptors": not is_junit4 and not _WITHOUT_INTERCEPTORS.match(self.junit),
        }


def java_flag(text: str) -> int:
    """Parse the value of ``--java-version``."""
    version = java_version(text)
    if version is None or version < _OLDEST_JAVA:
        raise argparse.ArgumentTypeError(f"expected 8 or newer, such as 8, 11 or 17, but got {text!r}")
    return version


def junit_flag(text: str) -> str:
    """Parse the value of ``--junit``."""
    if not re.fullmatch(r"[456](\.\d+)*", text):
        raise argparse.ArgumentTypeError(f"expected 4, 5, 6 or a version such as 5.4, but got {text!r}")
    return text


def choose_target(folder: Path, package: str, java: int | None, junit: str | None) -> Target:
    """Return the target for the helper in ``folder``.  ``java`` and ``junit`` are the values of the flags."""
    line = read_text(folder / "Etcd.java").partition(KEPT_FLAGS)[2].partition("\n")[0]
    kept = dict(re.findall(r"(--[\w-]+)=([\d.]+)", line))
    given = {name: str(value) for name, value in (("--java-version", java), ("--junit", junit)) if value}
    flags = kept | given
    notes = [
        f"Kept {name}={value} from the last run. To change that, pass {name}."
        for name, value in kept.items()
        if name not in given
    ]
    build, sources = read_build(folder), list(_sources(folder, package))
    java, junit = java_version(flags.get("--java-version", "")), flags.get("--junit")
    if java is None:
        java, note = _detect_java(build, sources)
        notes.append(note)
    if junit is None:
        junit, note = _detect_junit(build, sources)
        notes.append(note)
    if junit == "4":  # tests that use the rule must still work when the project adds JUnit 5
        flags["--junit"] = junit
    if kotlin := re.search(r".*/(src/[\w-]+)/kotlin/(.*)", folder.as_posix()):
        notes.append(
            f"Warning: Java files under {kotlin[1]}/kotlin are not compiled, so the tests would fail with "
            f"NoClassDefFoundError. Delete this folder, and use {kotlin[1]}/java/{kotlin[2]} instead."
        )
    if build.checks:
        notes.append(f"Exclude **/{folder.name}/** from these checks: {', '.join(sorted(build.checks))}.")
        notes.append('The page "Tests in Java" in rusd\'s manual has the lines to add.')
    return Target(java, junit, tuple(map("=".join, sorted(flags.items()))), tuple(filter(None, notes)))


def _detect_java(build: Build, sources: list[str]) -> tuple[int, str]:
    if any("Etcd" in text and _RECORD_PATTERN.search(text) for text in sources):
        return _DEFAULT_JAVA, ""  # these tests need records, and prove a newer Java
    if build.java is None:
        return _DEFAULT_JAVA, "Assumed Java 17 or newer. For an older one, pass --java-version."
    if build.java >= _DEFAULT_JAVA:
        return build.java, ""
    if build.java < _OLDEST_JAVA:
        return _OLDEST_JAVA, f"Warning: the build targets Java {build.java}, but the helper needs Java 8."
    reason = f"The build targets Java {build.java}, so the helper has classes instead of records."
    return build.java, f"{reason} To override that, pass --java-version."


def _detect_junit(build: Build, sources: list[str]) -> tuple[str, str]:
    # The imports also reveal a JUnit that comes from another library, or from a parent that isn't here.
    imports = {name for text in sources for name in re.findall(r"\bimport org\.junit\.(\w+|\*)", text)}
    advice = "To override that, pass --junit."
    if build.has_jupiter or "jupiter" in imports:
        if old := _WITHOUT_INTERCEPTORS.match(build.jupiter_version):
            return old[0], f"The build has JUnit {old[0]}, so the helper omits what needs 5.5. {advice}"
        return "5", "For tests in JUnit 4, pass --junit=4." if imports and "jupiter" not in imports else ""
    if build.has_junit4 or imports & {"Test", "*"}:
        return "4", f"The project has only JUnit 4, so the helper is a rule. {advice}"
    return "5", ""


def _sources(folder: Path, package: str) -> Iterator[str]:
    """Yield the module's own source files, and those of other modules that already use the helper."""
    modules = [each for each in folders_above(folder) if any((each / name).exists() for name in BUILD_FILES)]
    if not modules:
        return
    module = next((each for each in folder.parents if each.name == "src" or each in modules), modules[0])
    for parent, _, names in os.walk(modules[-1] if (folder / "Etcd.java").exists() else module):
        for name in names:
            if name.endswith((".java", ".kt", ".groovy", ".scala")):
                text = read_text(Path(parent, name))
                is_relevant = Path(parent).is_relative_to(module) or f"import {package}." in text
                if is_relevant and not text.startswith("// Code generated"):
                    yield text
