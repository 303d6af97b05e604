"""The runs of the course: scripted scenarios by topic, and random ones in ``weather`` and ``absence``.

A script is an adversary, not a test with expectations.  It tries to create a situation, and continues even if
a Raft doesn't cooperate, for example because of a pre-vote.  A run fails only if it violates a rule.  The
grader ends each script with ``settle()``.

A scenario is a :data:`Situation`: a function that drives the cluster through a :class:`Director`.
:class:`Weather` generates a random run from a seed's fault profile.
"""

from rusd.teaching.course.situations.absence import Absence
from rusd.teaching.course.situations.director import Director, Situation
from rusd.teaching.course.situations.weather import Weather

__all__ = ["Absence", "Director", "Situation", "Weather"]
