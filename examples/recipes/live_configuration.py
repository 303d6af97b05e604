"""Configuration that programs follow without a restart.

Start a server with ``scripts/serve``, then run this program.  Change the configuration in another terminal:

    etcdctl put config/web/colour blue

You can also stop the server and start it again.  The program continues with the next change, and exits when
the key ``config/web/stop`` exists.
"""

import sys
from collections.abc import Mapping

import trio
from follow import follow

CONFIGURATION = b"config/web/"


async def main(host: str, port: int) -> None:
    """Print the configuration whenever it changes."""
    async with trio.open_nursery() as nursery:

        def changed(settings: Mapping[bytes, bytes]) -> None:
            names = {
                key.removeprefix(CONFIGURATION).decode(): value.decode() for key, value in settings.items()
            }
            print("configuration:", names, flush=True)
            if "stop" in names:
                nursery.cancel_scope.cancel()

        nursery.start_soon(follow, host, port, CONFIGURATION, changed)


if __name__ == "__main__":
    host, _, port = (sys.argv[1] if len(sys.argv) > 1 else "localhost:2379").rpartition(":")
    trio.run(main, host, int(port))
