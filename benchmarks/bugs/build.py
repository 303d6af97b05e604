"""Install one version of a library from its registry, and build a program with it."""

import hashlib
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from .pairs import Library, Pair


class BuildError(Exception):
    """A library could not be installed, or its program could not be compiled."""


def build(pair: Pair, version: str, cache: Path) -> list[str]:
    """Return the command that starts the pair's program with this version. Build it if necessary."""
    return build_program(pair.library, version, pair.program, cache)


def build_program(library: Library, version: str, program: Path, cache: Path) -> list[str]:
    """Return the command that starts ``program`` with this version of a library. Build it if necessary."""
    package = library.package
    pins = library.pins_of.get(version, library.pins)
    inputs = package, pins, program.read_text(), sys.version_info[:2]
    digest = hashlib.sha256(repr(inputs).encode()).hexdigest()[:8]
    folder = cache / f"{program.stem}-{version}-{digest}"
    source = folder / program.name
    files, steps, command = RECIPES[source.suffix](source, package, version, pins)
    if (folder / "built").exists():
        return command
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    shutil.copy(program, source)
    for name, text in files.items():
        (folder / name).write_text(text)
    for step in steps:
        try:
            subprocess.run(step, cwd=folder, check=True, capture_output=True, text=True)
        except FileNotFoundError:
            raise BuildError(
                f"{package} needs {step[0]}: install it, or select other pairs with --only"
            ) from None
        except subprocess.CalledProcessError as error:
            raise BuildError(f"{step[0]} failed in {folder}:\n{error.stdout}{error.stderr}") from None
    (folder / "built").touch()
    return command


# The files to write, the commands that build, and the command that starts the program.
Recipe = tuple[dict[str, str], list[list[str]], list[str]]


def _go(source: Path, package: str, version: str, pins: Sequence[str]) -> Recipe:
    lines = ["module example.test/bug", "go 1.27", f"require {package} v{version}"]
    for pin in pins:
        # Without the replacement, a library that asks for a newer version would get it.
        lines += [f"require {pin}", f"replace {pin.split()[0]} => {pin}"]
    step = ["go", "build", "-mod=mod", "-buildvcs=false", "-ldflags=-s -w", "-o", source.stem, "."]
    return {"go.mod": "\n".join(lines) + "\n"}, [step], [str(source.with_suffix(""))]


def _python(source: Path, package: str, version: str, pins: Sequence[str]) -> Recipe:
    step = [sys.executable, "-m", "pip", "install", "--target", ".", f"{package}=={version}", *pins]
    # Python finds the packages next to the program. -S hides those that are installed with rusd.
    return {}, [step], [sys.executable, "-S", "-u", str(source)]


def _node(source: Path, package: str, version: str, pins: Sequence[str]) -> Recipe:
    step = ["npm", "install", "--no-audit", "--ignore-scripts", f"{package}@{version}", *pins]
    return {"package.json": "{}"}, [step], ["node", str(source)]


def _java(source: Path, package: str, version: str, pins: Sequence[str]) -> Recipe:
    element = "<groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version>"
    dependencies = "".join(
        f"<dependency>{element.format(*name.split(':'))}</dependency>"
        for name in (f"{package}:{version}", *pins)
    )
    project = (
        f"<project><modelVersion>4.0.0</modelVersion>{element.format('test.example', 'bug', 1)}"
        f"<dependencies>{dependencies}</dependencies></project>"
    )
    steps = [
        ["mvn", "--batch-mode", "--quiet", "dependency:copy-dependencies", "-DoutputDirectory=lib"],
        ["javac", "-cp", "lib/*", source.name],
    ]
    # Each run starts a new JVM, and the optimizing compiler would only slow that down.
    command = [
        "java",
        "-XX:TieredStopAtLevel=1",
        "-cp",
        f"{source.parent}:{source.parent}/lib/*",
        source.stem,
    ]
    return {"pom.xml": project}, steps, command


RECIPES = {".go": _go, ".py": _python, ".js": _node, ".java": _java}
