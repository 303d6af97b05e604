"""The ``--ready-file``, which tells other programs that the server is ready, and where it listens.

The name ``-`` means standard output, where a test can wait for it.  The server then exits when its parent
process does, because a killed test can't stop it.  ``--end-with-parent`` enables the same behaviour with any
other name.
"""

import contextlib
import json
import os
import signal
from collections.abc import Mapping
from functools import partial

import trio

from rusd.server.listeners import StartError

STANDARD_OUTPUT = "-"
PARENT = os.getppid()
"""The parent's pid.  It is read early, because the parent may exit as soon as the server is ready."""

PARENT_CHECK_SECONDS = 1.0

API_VERSION = 2
"""The version of the control API.  The helpers for Go, Node and Java refuse a server with a lower one."""


def remove_stale_ready_file(path: str) -> None:
    """Remove a ready file left by a process that has exited, because a reader would mistake it for ours.

    If that process is still running, the file is kept, because this server may be about to fail.
    """
    try:
        with open(path, encoding="utf-8") as file:
            writer = json.load(file)["pid"]
        if writer != os.getpid():  # In a container, the pid may be the same on every run.
            os.kill(writer, 0)
            return
    except ProcessLookupError:
        pass
    except OSError, ValueError, LookupError, TypeError:
        return  # no file, or not a ready file
    with contextlib.suppress(OSError):  # a file that can't be replaced is reported when it is written
        os.unlink(path)


def write_ready_file(path: str, content: Mapping[str, object]) -> None:
    """Write ``content``, the API's version and this process's id as JSON.  Raises :class:`StartError`."""
    text = json.dumps({**content, "api_version": API_VERSION, "pid": os.getpid()})
    if path == STANDARD_OUTPUT:
        try:
            print(text, flush=True)  # noqa: T201 - a program reads it
        except OSError as error:
            raise StartError(f"cannot write to standard output: {error}") from error
        return
    mode = 0o600 if "control_token" in content else 0o666  # other users must not read the token
    temporary = f"{path}.{os.getpid()}.tmp"
    with contextlib.suppress(OSError):  # left by a process with the same id, or put there by another user
        os.unlink(temporary)
    try:
        # "x" creates the file.  An existing one could belong to another user, who could then read the token.
        with open(temporary, "x", encoding="utf-8", opener=partial(os.open, mode=mode)) as file:
            file.write(text + "\n")
        os.replace(temporary, path)  # so that readers never see a partial file
    except OSError as error:
        with contextlib.suppress(OSError):
            os.unlink(temporary)
        raise StartError(f"cannot write the ready file: {error}") from error


async def end_with_parent(path: str, always: bool = False) -> None:
    """Send this process SIGTERM when its parent exits.

    Does nothing unless ``always`` is true or the ready file's ``path`` is ``-``.
    """
    while always or path == STANDARD_OUTPUT:
        await trio.sleep(PARENT_CHECK_SECONDS)
        if os.getppid() != PARENT:
            os.kill(os.getpid(), signal.SIGTERM)
            return
