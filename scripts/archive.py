"""Build a release's files: the two wheels, and an archive that needs only Linux and its C library.

The archive has a copy of the Python that runs this script, with its standard library::

    bin/rusd, bin/rusdutl      small programs that start Python (launcher.c)
    bin/etcd, bin/etcdutl      links to them
    python/bin, python/lib     Python, and the shared libraries that it needs
    python/lib/python3.N       the standard library, rusd and its requirements

It is an ordinary Python, not a frozen program like PyInstaller's, because rusd starts members with
``sys.executable``, shows its own source in lessons, and runs users' files, which may import any module.
"""

import os
import platform
import re
import shutil
import subprocess
import sys
import sysconfig
import tarfile
import tempfile
from pathlib import Path

from rusd.version import RUSD_VERSION
from scripts import compiled

PATCHELF = "patchelf>=0.17,<0.20"
PYTHON = "python/bin/rusd-python"
"""Named so that ``pgrep rusd`` finds every command."""

LIBRARY = f"{sys.platlibdir}/python{sys.version_info.major}.{sys.version_info.minor}"
COMMANDS = {"rusd": ("rusd", "etcd"), "rusdutl": ("rusd.rusdutl", "etcdutl")}
"""Each command, with its module and the name of etcd's program that it replaces."""

LEFT_OUT = (
    *("__pycache__", "site-packages", "dist-packages", "sitecustomize.py", "config-3*", "EXTERNALLY-MANAGED"),
    *("test", "_test*", "_xx*", "xx*", "_ctypes_test*", "ensurepip", "venv", "lib2to3", "distutils"),
    *("idlelib", "tkinter", "_tkinter*", "turtle*", "curses", "_curses*", "pydoc_data", "nis.*", "_crypt.*"),
    *("readline.*", "_gdbm.*", "_dbm.*"),  # their libraries have the GPL or a similar licence
)
"""The parts of the standard library that the archive leaves out."""

C_LIBRARY = re.compile(r"(ld-linux|ld-musl|lib(c|m|dl|rt|util|pthread|resolv)\.)")
"""The libraries that belong to the system on which the archive runs."""


def main() -> None:
    """Build everything into ``dist``, and print the paths."""
    if sys.platform != "linux":
        sys.exit("The archive is for Linux, so scripts/release must run there. scripts/build makes a wheel.")
    compiled.check_compiler()
    dist = compiled.CHECKOUT / "dist"
    tag = f"cp{sys.version_info.major}{sys.version_info.minor}"
    pattern = f"rusd-{RUSD_VERSION}-{tag}-*_{platform.machine()}.whl"
    if not (compiled.current_build() and any(dist.glob(pattern))):
        compiled.build()
    wheel = next(dist.glob(pattern))
    for path in (pure_wheel(dist), wheel, archive(wheel, dist)):
        print(f"dist/{path.name} ({path.stat().st_size / 1e6:.1f} MB)")


def pure_wheel(dist: Path) -> Path:
    """Build the pure Python wheel into ``dist``, and return its path."""
    with tempfile.TemporaryDirectory(prefix="rusd-release-") as temporary:
        source = compiled.copy_source(Path(temporary))
        pip("wheel", "--no-deps", f"--wheel-dir={dist}", source)
    return dist / f"rusd-{RUSD_VERSION}-py3-none-any.whl"


def archive(wheel: Path, dist: Path) -> Path:
    """Build the archive from ``wheel`` into ``dist``, and return its path."""
    name = f"rusd-{RUSD_VERSION}-linux-{platform.machine()}"
    print(f"Packing {name}.", file=sys.stderr, flush=True)
    with tempfile.TemporaryDirectory(prefix="rusd-release-") as temporary:
        root, tools = Path(temporary, name), Path(temporary, "tools")
        pip("install", f"--target={tools}", PATCHELF)
        copy_python(root)
        # Not in site-packages, because Debian's Python doesn't look there.
        install(wheel, root / "python" / LIBRARY)
        add_libraries(root, tools / "bin" / "patchelf")
        add_bytecode(root)
        add_commands(root / "bin")
        shutil.copy(compiled.CHECKOUT / "LICENSE", root)
        run(root / "bin" / "etcd", "--version")
        path = dist / f"{name}.tar.gz"
        with tarfile.open(path, "w:gz", compresslevel=6) as packed:
            packed.add(root, name, filter=for_all_users)
    return path


def copy_python(root: Path) -> None:
    """Copy the running Python and its standard library."""
    python, library = root / PYTHON, root / "python" / LIBRARY
    python.parent.mkdir(parents=True)
    shutil.copy(os.path.realpath(sys.executable), python)
    shutil.copytree(sysconfig.get_path("stdlib"), library, ignore=shutil.ignore_patterns(*LEFT_OUT))


def install(wheel: Path, packages: Path) -> None:
    """Install ``wheel`` and its requirements into the folder ``packages``."""
    pip("install", "--no-compile", f"--target={packages}", wheel)
    shutil.rmtree(packages / "bin")  # these commands point to this machine's Python
    shutil.rmtree(packages / "trio" / "_tests")
    shutil.rmtree(packages / "trio" / "_core" / "_tests")
    for record in packages.glob("*.dist-info/direct_url.json"):
        record.unlink()


def add_libraries(root: Path, patchelf: Path) -> None:
    """Copy the shared libraries that Python and its modules need, and make them load these copies."""
    folder = root / "python" / "lib"
    folder.mkdir(exist_ok=True)
    library, originals = root / "python" / LIBRARY, Path(sysconfig.get_path("stdlib"))
    modules = list(library.glob("lib-dynload/*.so"))
    users = [
        # The originals, because they may name their libraries by relative paths.
        os.path.realpath(sys.executable),
        *(originals / path.relative_to(library) for path in modules),
        *(path for path in library.rglob("*.so") if path not in modules),
    ]
    needed: dict[str, str] = {}
    for name, place in re.findall(r"(\S+) => (/.*) \(0x", run("ldd", *users)):
        if not C_LIBRARY.match(os.path.basename(name)) and not place.startswith(str(root)):
            needed.setdefault(name, place)
    copies = [Path(shutil.copy(place, folder / name)) for name, place in needed.items()]
    for path in [root / PYTHON, *modules, *copies]:
        path.chmod(0o755)
        run("strip", "--strip-unneeded", path)
        # RPATH instead of RUNPATH, because a program's RPATH also applies to the modules in wheels.
        search = f"$ORIGIN/{os.path.relpath(folder, path.parent)}"
        run(patchelf, "--force-rpath", "--set-rpath", search, path)


def add_bytecode(root: Path) -> None:
    """Compile all modules in advance, because Python can't cache bytecode in a read-only installation.

    Python is told not to compare the bytecode with its source, because copying may change the files' times.
    """
    flags = ["-q", "-j0", "--invalidation-mode=unchecked-hash", "-s", root]
    run(sys.executable, "-m", "compileall", *flags, root / "python")


def add_commands(folder: Path) -> None:
    """Build the commands in ``folder``."""
    folder.mkdir()
    source = Path(__file__).with_name("launcher.c")
    for command, (module, link) in COMMANDS.items():
        defines = [f'-DMODULE="{module}"', f'-DPYTHON="{PYTHON}"']
        run(compiled.c_compiler(), "-O2", "-s", "-Wall", *defines, "-o", folder / command, source)
        (folder / link).symlink_to(command)


def for_all_users(member: tarfile.TarInfo) -> tarfile.TarInfo:
    """Return ``member`` without the owner and the umask of the user who packs it."""
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    member.mode = 0o755 if member.mode & 0o100 else 0o644
    return member


def pip(command: str, *arguments: str | Path) -> None:
    """Run pip, without compiling rusd."""
    quiet = ["--quiet", "--disable-pip-version-check"]
    run(sys.executable, "-m", "pip", command, *quiet, *arguments, RUSD_COMPILE="0")


def run(*command: str | Path, **variables: str) -> str:
    """Return the output of a command.  If it fails, exit with its messages."""
    try:
        done = subprocess.run(
            command, env=os.environ | variables, capture_output=True, text=True, check=False
        )
    except FileNotFoundError:
        sys.exit(f"scripts/release needs the program {command[0]}, which is missing.")
    if done.returncode:
        sys.exit(f"{done.stdout}{done.stderr}The release is incomplete, because {command[0]} failed.")
    return done.stdout


if __name__ == "__main__":
    main()
