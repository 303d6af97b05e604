"""Copy the scripts that kill and restart a local cluster: ``rusd chaos --generate-scripts``."""

import os
from pathlib import Path

from ..runs.progress import Progress

_SCRIPTS = Path(__file__).parents[1] / "shell"


def generate_scripts(folder: Path, progress: Progress) -> None:
    """Write the scripts that ``folder`` lacks.  Raises :class:`OSError`.

    An existing file is never replaced, because the user may have adapted it.
    """
    folder.mkdir(parents=True, exist_ok=True)
    for source in sorted(_SCRIPTS.glob("*.sh")):
        target, content = folder / source.name, source.read_bytes()
        if not os.path.lexists(target):
            _create_executable(target, content)
            progress.say(f"wrote {target}")
        elif target.read_bytes() == content:
            progress.say(f"{target} is up to date")
        else:
            progress.say(f"kept {target}, which differs from rusd's; to replace it, delete it first")


def _create_executable(path: Path, content: bytes) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o777)  # the umask applies
    try:
        with open(descriptor, "wb") as file:
            file.write(content)
    except OSError:
        path.unlink()  # or the next attempt would keep half a script
        raise
