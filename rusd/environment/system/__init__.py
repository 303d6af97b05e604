"""The code of rusd and its tools that differs between Linux and other systems, such as macOS.

* :mod:`.usage`: what this process uses and may use.  :mod:`.process_name`: how it looks in ``ps``.
* :mod:`.processes`: other processes.  :mod:`.sleep`: whether they sleep.  :mod:`.sharing`: what they open.
* :mod:`.ports`: ports that stay with a server while it is down.

They use psutil, and read Linux's ``/proc`` for what psutil doesn't tell or tells too slowly.
"""

from __future__ import annotations

import os
import sys

IS_LINUX: bool = sys.platform == "linux"
IS_MACOS: bool = sys.platform == "darwin"
HAS_PROC = IS_LINUX and os.path.exists("/proc/self/stat")


def has_psutil() -> bool:
    """Return whether psutil works here.  The first call imports it, which takes 13 ms."""
    try:
        import psutil

        psutil.Process()
    except Exception:  # it refuses an unknown system, and fails in many ways without /proc or descriptors
        return False
    return True
