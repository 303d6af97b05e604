"""Keeps a lab's event history, so that a reloaded page can go back in time."""

from collections import deque
from collections.abc import Callable, Sequence

import attrs

from rusd.teaching.events.recorder import Event

_MESSAGES = frozenset({"send", "arrive", "drop"})
_TIMEOUT_ONLY = frozenset({"at", "kind", "member", "timeout"})


@attrs.define
class _Chapter:
    """The whole state at one moment, and the events after it."""

    state: Sequence[Event]
    events: list[Event]


class Past:
    """A bounded history of events since startup.

    ``present`` returns the current state as events.  The latest ``chapters * chapter_events`` events are kept
    in full.  Older message and timeout events, which make up nearly everything in a quiet cluster, are
    dropped.  Other old events are kept up to the same limit.
    """

    def __init__(
        self, present: Callable[[], Sequence[Event]], *, chapter_events: int = 5000, chapters: int = 8
    ) -> None:
        self._present = present
        self._chapter_events = chapter_events
        self._chapters = chapters
        self._whole: deque[_Chapter] = deque()
        self._brief: deque[_Chapter] = deque()

    @property
    def is_partial(self) -> bool:
        """Whether events have been dropped."""
        return bool(self._brief)

    def clear(self) -> None:
        """Forget all events, and start again from the current state."""
        self._whole.clear()
        self._brief.clear()
        self.add([])

    def add(self, events: Sequence[Event]) -> None:
        """Add the events that led to the current state."""
        if self._whole:
            self._whole[-1].events += events
            if len(self._whole[-1].events) < self._chapter_events:
                return
        self._whole.append(_Chapter([each for each in self._present() if each["kind"] != "send"], []))
        if len(self._whole) > self._chapters:
            self._shorten(self._whole.popleft())

    def _shorten(self, chapter: _Chapter) -> None:
        chapter.events = [
            each for each in chapter.events if each["kind"] not in _MESSAGES and each.keys() != _TIMEOUT_ONLY
        ]
        if self._brief and len(self._brief[-1].events) < self._chapter_events:
            self._brief[-1].events += chapter.events
            return
        self._brief.append(chapter)
        if len(self._brief) > self._chapters:
            self._brief.popleft()

    def replay(self) -> list[Sequence[Event]]:
        """Return the oldest known state followed by all later events, in chunks."""
        chapters = [*self._brief, *self._whole]
        return [chapters[0].state, *(list(chapter.events) for chapter in chapters)] if chapters else []
