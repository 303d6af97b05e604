"""Put ``chaos`` and ``rusdtest`` into ``rusd``, and compile the hot path if ``RUSD_COMPILE=1``.

Everything else is in ``setup.cfg``.  ``pyproject.toml`` lists the modules to compile.
"""

import os
import re
import shutil
import sys
import tempfile
import tomllib
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from configparser import ConfigParser
from glob import glob
from pathlib import Path

from setuptools import find_packages, setup
from setuptools.command.build_ext import build_ext

COMPILER = ["mypy==2.5.0", "sortedcontainers-stubs", "types-protobuf", "types-psutil", "types-PyYAML"]

C_FLAGS = ["-fvisibility=hidden", "-fno-plt"] if sys.platform == "linux" else []
"""Let C functions call each other directly, rather than through the dynamic linker's table.

This saves 3 % of the CPU time of a call (benchmarks "get" and "txn"), and 0.6 MB of code.
"""

NO_CHECK_OF_INDENTATION = "-Wno-misleading-indentation"
"""In the long files that mypyc writes, this check takes a quarter of the time of an unoptimized build."""


def compiled_files() -> list[str]:
    """Return the paths of the modules to compile."""
    folders = tomllib.loads(Path("pyproject.toml").read_text())["tool"]["rusd"]["compiled"]
    return [
        path
        for folder, names in folders.items()
        for name in names
        for path in sorted(glob(f"{folder}/{name}.py"))
    ]


ACYCLIC_DEALLOCATOR = re.compile(
    r"(\*self\)\n *\{\n) *CPy_TRASHCAN_BEGIN\(.*\n((?:.*\n){2}) *CPy_TRASHCAN_END\(self\)\n"
)
"""The C function that frees an instance of an ``acyclic`` class.  All others begin with ``GC_UnTrack``."""


def repair_deallocators(c_files: list[str]) -> None:
    """Free the instances of ``acyclic`` classes without Python's "trashcan".

    The trashcan defers freeing objects that are nested more than 50 deep, as in a nested Txn.  It
    links them through their garbage collector header.  These instances have none, but mypyc 2.4.1 uses
    the trashcan for them too, which overwrites the memory before them.
    """
    repaired = 0
    for path in map(Path, c_files):
        source, count = ACYCLIC_DEALLOCATOR.subn(r"\1\2", path.read_text(encoding="utf-8"))
        if count:
            path.write_text(source, encoding="utf-8")
        repaired += count
    expected = sum(Path(path).read_text("utf-8").count("acyclic=True)\nclass") for path in compiled_files())
    if repaired != expected:
        raise RuntimeError(f"found {repaired} of {expected} deallocators of acyclic classes in the C code")


COMMON_INCLUDES = (
    '#include "__native_rusd.h"\n#include "__native_internal_rusd.h"\n',
    "#include <Python.h>\n",
)
"""The first lines of each module's C code, and of the small library through which Python imports it."""


class PrecompiledHeaders:
    """Lets GCC read the headers that most C files share only once.  The machine code stays the same.

    These headers are several megabytes long, and take longer to parse than a typical module.
    """

    def __init__(self, compile_files: Callable[..., list[str]], folder: Path) -> None:
        self._compile_files = compile_files
        self._folder = folder

    def flags_for(self, source: str, settings: dict[str, object]) -> list[str]:
        """Return the flags that make ``source`` use a precompiled header.  Build the header if needed."""
        text = Path(source).read_text(encoding="utf-8")
        for number, includes in enumerate(COMMON_INCLUDES):
            if sys.platform == "linux" and text.startswith(includes):
                header = self._folder / f"common_{number}.h"
                if not header.exists():
                    self._precompile(header, includes, settings)
                return ["-include", str(header)]
        return []

    def _precompile(self, header: Path, includes: str, settings: dict[str, object]) -> None:
        source = header.with_suffix(".c")  # setuptools refuses to compile a .h file
        source.write_text(includes)
        [made] = self._compile_files([str(source)], extra_preargs=["-x", "c-header"], **settings)
        shutil.move(made, f"{header}.gch")
        header.write_text(includes)


class CompileInParallel(build_ext):
    """Compiles as many C files at a time as there are processors."""

    def build_extensions(self) -> None:
        """Build all extension modules."""
        compile_files = self.compiler.compile

        def compile_in_parallel(sources: list[str], **settings: object) -> list[str]:
            flags = {source: headers.flags_for(source, settings) for source in sources}
            with ThreadPoolExecutor(os.cpu_count()) as pool:
                made = pool.map(
                    lambda source: compile_files([source], extra_preargs=flags[source], **settings), sources
                )
                return [path for paths in made for path in paths]

        self.compiler.compile = compile_in_parallel
        for extension in self.extensions:
            extension.extra_compile_args = [*extension.extra_compile_args, *C_FLAGS, NO_CHECK_OF_INDENTATION]
        with tempfile.TemporaryDirectory() as folder:
            headers = PrecompiledHeaders(compile_files, Path(folder))
            super().build_extensions()


options: dict[str, object] = {}
if os.environ.get("RUSD_COMPILE") == "1":
    # pip installs these before it builds.  The compiler reads the types of the libraries that rusd uses.
    configuration = ConfigParser()
    configuration.read("setup.cfg")
    libraries = configuration["options"]["install_requires"].strip().splitlines()
    options["setup_requires"] = [*libraries, *COMPILER]
    if "bdist_wheel" in sys.argv:  # an editable installation always runs the source
        from mypyc.build import mypycify

        extensions = mypycify(
            compiled_files(),
            opt_level=os.environ.get("RUSD_OPTIMIZE", "2"),
            debug_level="0",
            multi_file=True,
            group_name="rusd",
        )
        repair_deallocators([path for extension in extensions for path in extension.sources])
        options["ext_modules"] = extensions
        options["cmdclass"] = {"build_ext": CompileInParallel}

setup(
    packages=[
        *find_packages(include=["rusd", "rusd.*", "etcdpb"]),
        *(f"rusd.{name}" for name in find_packages(include=["chaos", "chaos.*"])),
        "rusd.vendoring.rusdtest",
    ],
    package_dir={"rusd.chaos": "chaos", "rusd.vendoring.rusdtest": "rusdtest"},
    **options,
)
