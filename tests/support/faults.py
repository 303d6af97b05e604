"""Passes calls through the test kit's faults, without a server."""


def admit(faults, name, request):
    """Record a call, and return its timeline entry and the faults to inject, if any."""
    return faults._interceptor.admit(name, request, None)
