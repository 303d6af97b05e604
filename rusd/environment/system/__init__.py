"""Platform-specific code, which differs between Linux and other systems such as macOS.

* :mod:`.usage`: this process's resource usage and limits.
* :mod:`.process_name`: how this process appears in ``ps``.
* :mod:`.processes`: finding other processes.
* :mod:`.sleep`: whether threads and processes are asleep.
* :mod:`.sharing`: which files and sockets a program has open.
* :mod:`.clients`: which local programs are connected to this one.
* :mod:`.ports`: keeping a server's ports reserved while it is down.

These modules use psutil, and read Linux's ``/proc`` where psutil is too slow or doesn't have the information.
"""

import os
import sys

lazy import psutil

IS_LINUX: bool = sys.platform == "linux"
IS_MACOS: bool = sys.platform == "darwin"
HAS_PROC = IS_LINUX and os.path.exists("/proc/self/stat")


def has_psutil() -> bool:
    """Return whether psutil works here.  The first call imports it, which takes 13 ms."""
    try:
        psutil.Process()
    except Exception:  # psutil raises various errors on unknown systems, or without /proc or descriptors
        return False
    return True
