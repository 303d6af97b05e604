"""Works around two rules of pytest's configuration that would drop or refuse the plugin's settings."""

import inspect
import itertools
import os
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest


def check_separate_values(config: pytest.Config) -> None:
    """Raise :class:`pytest.UsageError` if an option's value made pytest use another configuration.

    pytest looks for its configuration before it loads plugins.  So in ``--etcd-binary /usr/bin/etcd``, it
    takes the value for the path of a test, and looks in ``/usr/bin``.
    """
    words = [*shlex.split(os.environ.get("PYTEST_ADDOPTS", "")), *map(str, config.invocation_params.args)]
    for option, value in itertools.pairwise(words):
        if option not in ("--etcd-binary", "--etcd-report", "--etcd-option", "--etcd-replay"):
            continue
        tests = list(config.option.file_or_dir)
        wanted = _find_configuration(config, tests)
        if wanted not in ((config.rootpath, config.inipath), _find_configuration(config, [*tests, value])):
            lost = wanted[1] if wanted[1] not in (None, config.inipath) else f"the rootdir {wanted[0]}"
            raise pytest.UsageError(
                f"write {option}={value} with '='. With a space, pytest takes the value for the path of a "
                f"test, and doesn't use {lost}"
            )


def _find_configuration(config: pytest.Config, paths: Sequence[str]) -> tuple[Path, Path | None]:
    """Return the rootdir and the configuration file that pytest chooses for these test paths."""
    from _pytest.config.findpaths import determine_setup

    known: dict[str, Any] = {
        "inifile": config.option.inifilename,
        "args": paths,
        "rootdir_cmd_arg": config.option.rootdir or None,
        "invocation_dir": config.invocation_params.dir,  # since pytest 8
        "override_ini": None,  # since pytest 9
    }
    names = inspect.signature(determine_setup).parameters
    return determine_setup(**{name: value for name, value in known.items() if name in names})[:2]


def read_toml_number(config: pytest.Config, name: str) -> float | None:
    """Return the setting ``name`` if it is a number in one of pytest 9's TOML tables.

    pytest refuses a number there for a setting that also takes text, such as ``300ms``.
    """
    import tomllib

    if config.inipath is None or config.inipath.suffix != ".toml":
        return None
    tables = tomllib.loads(config.inipath.read_text(encoding="utf-8"))
    value = (tables.get("tool", {}).get("pytest") or tables.get("pytest", {})).get(name)
    return value if type(value) in (int, float) else None
