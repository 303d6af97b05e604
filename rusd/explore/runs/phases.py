"""Tells a service's startup calls from the same calls in its work loop.  Sans-IO.

They usually come from different code.  Example: a scheduler exits if it can't store a job at startup, but
only its worker thread dies if it can't update that job later.
"""

from rusd.explore.waits import REST_SECONDS, STARTUP_REST_SECONDS


class Phases:
    """Classifies the calls of one process.

    A kind of call belongs to the work loop once the service repeats it after a rest or a watch event.  The
    rest alone proves nothing, because startup code can sleep too.  The repetition alone proves nothing,
    because startup code can write several similar keys.
    """

    def __init__(self) -> None:
        self._made: set[bytes] = set()
        self._made_before_rest: set[bytes] = set()
        self._is_startup_over = False

    def is_in_loop(self, kind: bytes) -> bool:
        """Return whether a new call of this kind comes from the work loop."""
        return self._is_startup_over or kind in self._made_before_rest

    def note_call(self, kind: bytes) -> None:
        """Record that a call of this kind was served."""
        self._made.add(kind)

    def note_pause(self, seconds: float) -> None:
        """Record that the service paused for a reason other than an error."""
        if seconds >= STARTUP_REST_SECONDS:
            self.end_startup()
        elif seconds >= REST_SECONDS:
            self.note_rest()

    def note_rest(self) -> None:
        """Record that the service has waited for a timer or an event."""
        self._made_before_rest |= self._made
        self._made.clear()

    def end_startup(self) -> None:
        """Count all further calls as part of the work loop."""
        self._is_startup_over = True
