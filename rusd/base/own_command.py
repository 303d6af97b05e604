"""Prepares the process of one of rusd's own commands, such as ``rusd`` or ``rusdutl``.

``rusd/__init__.py`` calls this, because ``main()`` runs only after more imports.  Other programs that import
rusd keep their signal handlers and their environment.
"""

import sys

_COMMANDS = ("rusd", "rusdutl", "rusd.rusdutl", "etcd", "etcdutl")


def is_own_command() -> bool:
    """Return whether this process was started as one of rusd's commands."""
    # While `python -m NAME` imports the package, sys.argv has "-m" in the place of the module's name.
    words = sys.orig_argv[-len(sys.argv) :] if sys.argv[:1] == ["-m"] else sys.argv
    return bool(words) and words[0].rpartition("/")[2] in _COMMANDS


def prepare_process() -> None:
    """Let signals end the process without a traceback, and isolate it from the user's project."""
    from rusd.base.default_signals import GO_STATUS, use_default_actions

    use_default_actions(status=GO_STATUS)
    from rusd.isolation import isolate  # only now, because a signal may arrive during this import

    isolate(sys.argv[1:])
