"""Isolates rusd's own processes from the environment variables of a user's project.

A project sets variables such as ``PYTHONPATH`` and ``LD_PRELOAD`` for its own programs.  rusd therefore
starts its own Python processes with :func:`own_environment`, and the user's programs with
:func:`caller_environment`.

This module runs before rusd's other imports, because the project's modules could shadow any of them.
"""
# ruff: noqa: SIM905 - as lists, the names would take a line each

import _signal  # type: ignore[import-not-found]  # built in, while `signal` takes milliseconds to import
import os
import site
import sys
from importlib.machinery import PathFinder
lazy import subprocess

_PROTOBUF = "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION"

_READ_AT_START = """
    PYTHONBREAKPOINT PYTHONCASEOK PYTHONDEBUG PYTHONDEVMODE PYTHONDUMPREFS PYTHONEXECUTABLE PYTHONINSPECT
    PYTHONINTMAXSTRDIGITS PYTHONMALLOC PYTHONMALLOCSTATS PYTHONNODEBUGRANGES PYTHONOPTIMIZE PYTHONPERFSUPPORT
    PYTHONPROFILEIMPORTTIME PYTHONTHREADDEBUG PYTHONTRACEMALLOC PYTHONVERBOSE PYTHONWARNDEFAULTENCODING
    PYTHONWARNINGS PYTHON_CONTEXT_AWARE_WARNINGS PYTHON_CPU_COUNT PYTHON_FROZEN_MODULES PYTHON_GIL PYTHON_JIT
    PYTHON_LAZY_IMPORTS PYTHON_PERF_JIT_SUPPORT PYTHON_PRESITE PYTHON_THREAD_INHERIT_CONTEXT PYTHON_TLBC
    COVERAGE_PROCESS_CONFIG COVERAGE_PROCESS_START COV_CORE_DATAFILE COV_CORE_SOURCE
    LD_ASSUME_KERNEL LD_AUDIT LD_BIND_NOT LD_BIND_NOW LD_DEBUG LD_DYNAMIC_WEAK LD_PRELOAD LD_PROFILE
    LD_SHOW_AUXV GLIBC_TUNABLES MALLOC_CHECK_ MALLOC_PERTURB_ MALLOC_TRACE
    DYLD_FORCE_FLAT_NAMESPACE DYLD_IMAGE_SUFFIX DYLD_INSERT_LIBRARIES DYLD_PRINT_LIBRARIES
""".split()
"""Variables that Python and the dynamic linker read at startup, so only a new process can undo their effect.

Variables that set where Python is installed (``PYTHONHOME``), or how it prints and caches, are not listed, so
they apply to rusd too.
"""

_READ_LATER = f"""
    PYTHONPATH {_PROTOBUF} PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION_VERSION
    PROTOCOL_BUFFERS_PYTHON_INTERNAL_FORCE_IMPLEMENTATION PSUTIL_DEBUG SPHINX_BUILD
    OPENSSL_CONF OPENSSL_ENGINES OPENSSL_FIPS OPENSSL_FORCE_FIPS_MODE OPENSSL_MODULES
""".split()
"""Variables that take effect when rusd's dependencies are imported."""

_LIBRARY_PATH = "DYLD_LIBRARY_PATH" if sys.platform == "darwin" else "LD_LIBRARY_PATH"
_LIBRARIES = tuple(
    f"lib{name}" for name in "bz2 c. crypto expat ffi gcc_s lzma m. python ssl stdc++ yaml z. zstd".split()
)
"""File name prefixes of the shared libraries that rusd may load."""

FOR_PROJECT = (*_READ_AT_START, *_READ_LATER, _LIBRARY_PATH)
"""All variables that :func:`own_environment` may change."""

_REQUIRED = """
    OpenSSL attrs bcrypt cryptography dns google google_crc32c h11 hpack jwt psutil shtab sortedcontainers
    trio trio_websocket wsproto yaml
""".split()
"""The import names of the dependencies in ``setup.cfg``."""

_TOOLS = ("chaos", "cluster", "explore", "fault-proxy", "lab", "run")
_ROOT = os.path.dirname(os.path.dirname(os.path.realpath(__file__)))
_HANDED_OVER = "RUSD_CALLER_"
"""The name prefix used to pass hidden variables to the new process during a re-exec."""

_UNSET = "(not set by the caller of rusd)"

_hidden: dict[str, str] = {}
"""The original values of the variables that :func:`isolate` changed, or ``_UNSET`` for unset ones."""
_hidden_paths: list[str] = []


def own_environment() -> dict[str, str]:
    """Return the environment for rusd's own subprocesses, without the project's interfering variables."""
    variables = {name: value for name, value in os.environ.items() if name not in FOR_PROJECT}
    if _LIBRARY_PATH in os.environ and not _has_foreign_libraries(variables):
        variables[_LIBRARY_PATH] = os.environ[_LIBRARY_PATH]
    return variables | python_variables()


def python_variables() -> dict[str, str]:
    """Return the variables that make a new Python process import the same copy of rusd as this one."""
    if sys.flags.isolated:  # as in the archive, where the user's variables are for another Python
        return {"PYTHONPATH": _ROOT, "PYTHONHOME": ""}
    foreign = _foreign_paths()
    needed = [path for path in _given_paths() if path not in foreign]
    return {"PYTHONPATH": os.pathsep.join(dict.fromkeys([_ROOT, *needed]))}


def caller_environment() -> dict[str, str]:
    """Return the environment that this process was started with, for running the user's programs."""
    variables = {**os.environ, **_hidden}
    return {name: value for name, value in variables.items() if value != _UNSET}


def isolate(arguments: list[str]) -> None:
    """Isolate this process from the project's environment, re-executing Python if necessary.

    ``arguments`` is rusd's command line.  A plain server keeps most variables, because an operator may
    preload a library on purpose.  A tool that imports one of the user's files keeps them too.
    """
    if arguments[:1] == ["course"]:
        return
    handed_over = [name for name in os.environ if name.startswith(_HANDED_OVER)]
    _hidden.update({name.removeprefix(_HANDED_OVER): os.environ.pop(name) for name in handed_over})
    foreign = _foreign_paths()
    if sys.argv[0] == "-m" and not sys.flags.safe_path and os.path.realpath(sys.path[0]) != _ROOT:
        _hidden_paths.append(sys.path.pop(0))  # the current folder
    _hidden_paths.extend(foreign)
    sys.path[:] = [path for path in sys.path if path not in foreign]
    if handed_over:
        return
    if arguments and arguments[0] in _TOOLS and not _has_scenario_file(arguments):
        _hide_variables(must_restart=_has_imported_from(foreign))
    elif os.environ.get(_PROTOBUF, "python") != "python":  # other backends are the default or missing
        _hidden[_PROTOBUF] = os.environ.pop(_PROTOBUF)


def allow_imports_of_project() -> None:
    """Put the project's directories back on ``sys.path``, so that user code can import from them.

    They come after rusd's own directories.
    """
    sys.path += [path for path in _hidden_paths if path not in sys.path]


def restart(options: list[str], variables: dict[str, str]) -> None:
    """Re-exec Python with additional interpreter ``options`` and the environment ``variables``.

    SIGINT stays blocked until main() runs, because Ctrl-C during Python's startup would print a traceback.
    """
    _signal.pthread_sigmask(_signal.SIG_BLOCK, [_signal.SIGINT])
    if os.getpid() == 1:  # Linux would drop these until the new Python has handlers
        _signal.pthread_sigmask(_signal.SIG_BLOCK, [_signal.SIGHUP, _signal.SIGQUIT, _signal.SIGTERM])
    os.execve(sys.executable, [sys.executable, *options, *sys.orig_argv[1:]], variables)  # noqa: S606


def _hide_variables(*, must_restart: bool) -> None:
    own = own_environment()
    changed = [name for name in {*own, *os.environ} if own.get(name) != os.environ.get(name)]
    _hidden.update({name: os.environ.get(name, _UNSET) for name in [*changed, "PYTHONPATH"]})
    _hidden.update(_locale_before_python())
    if must_restart or any(name in (*_READ_AT_START, _LIBRARY_PATH) for name in changed):
        restart([], own | {_HANDED_OVER + name: value for name, value in _hidden.items()})
    for name in changed:
        if name in own:
            os.environ[name] = own[name]
        else:
            del os.environ[name]


def _locale_before_python() -> dict[str, str]:
    """Return the caller's ``LC_CTYPE``, which Python overwrites in the C locale.  Works only on Linux."""
    try:
        with open("/proc/self/environ", "rb") as file:
            _, found, rest = (b"\0" + file.read()).partition(b"\0LC_CTYPE=")
    except OSError:
        return {}
    return {"LC_CTYPE": os.fsdecode(rest.partition(b"\0")[0]) if found else _UNSET}


def _has_scenario_file(arguments: list[str]) -> bool:
    pairs = zip(arguments, arguments[1:], strict=False)  # noqa: RUF007 - without another import
    return arguments[0] == "chaos" and any(
        ".py" in word and (word.startswith("--sc") or before.startswith("--sc")) for before, word in pairs
    )


def _has_imported_from(folders: list[str]) -> bool:
    """Return whether a module, such as ``sitecustomize``, was already imported from one of ``folders``."""
    return bool(folders) and any(
        (spec := PathFinder.find_spec(name, folders)) and spec.origin
        for name in {"sitecustomize", "usercustomize", *sys.modules} - {"__main__", "rusd"}
        if "." not in name
    )


def _given_paths() -> list[str]:
    """Return the directories on ``PYTHONPATH``, excluding Python's and rusd's own."""
    if sys.flags.ignore_environment or not os.environ.get("PYTHONPATH"):
        return []
    standard = os.path.dirname(os.__file__)
    usual = (standard, f"{standard}/lib-dynload", *site.getsitepackages())
    paths = map(os.path.abspath, os.environ["PYTHONPATH"].split(os.pathsep))
    return [path for path in paths if path not in usual and os.path.realpath(path) != _ROOT]


def _foreign_paths() -> list[str]:
    """Return the project's directories on ``PYTHONPATH``.

    The list is empty if rusd needs ``PYTHONPATH`` to find its own dependencies, as it does under Nix.
    """
    given = _given_paths()
    others = [path for path in sys.path if path not in given]
    is_needed = any(
        PathFinder.find_spec(name, given) and not PathFinder.find_spec(name, others) for name in _REQUIRED
    )
    return [] if is_needed else given


def _has_foreign_libraries(without: dict[str, str]) -> bool:
    """Return whether the library search path shadows a library that Python uses, and can safely be dropped.

    ``without`` is an environment without that search path.  Python is started in it as a test.
    """
    folders = {os.path.normpath(folder) for folder in os.environ[_LIBRARY_PATH].split(os.pathsep)}
    if not any(
        name.startswith(_LIBRARIES)
        for folder in folders - {f"{sys.base_prefix}/lib"}
        if os.path.isdir(folder) and os.access(folder, os.R_OK)
        for name in os.listdir(folder)
    ):
        return False
    trial = [sys.executable, "-ISc", "import _ctypes, _ssl, sys, zlib; print(sys.version, end='')"]
    done = subprocess.run(trial, env=without, capture_output=True, check=False)  # noqa: S603 - a constant
    return done.stdout == sys.version.encode()
