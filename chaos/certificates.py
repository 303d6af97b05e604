"""Certificates for the members and clients of a test."""

from rusd.testing.certificates import CLIENT, SERVER, Authority, Issued

__all__ = ["CLIENT", "SERVER", "Authority", "Issued"]
