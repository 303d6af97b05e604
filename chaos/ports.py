"""Free ports for servers that need to be given a port number."""

from rusd.environment.system.ports import PORTS
from rusd.testing.ports import free_ports

__all__ = ["PORTS", "free_ports"]
