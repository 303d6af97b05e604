"""Events that describe a cluster for display: what its members, their logs and their messages do.

The lab, the simulator, ``rusd chaos`` and the lessons write the same events, and one page shows them
(:mod:`rusd.teaching.viewer`).

============  =======================================================================
recorder      watches Raft nodes and messages, and writes events about them
feed          passes events on in batches that a web page can keep up with
past          keeps the events of a lab for pages that connect later
wording       descriptions of the messages between members
requests      descriptions of client requests and of a real log's entries
rules         the rules of Raft, and where they are in the paper and in the code
============  =======================================================================

A recording is a JSON object with ``format`` (1), ``source``, ``title``, ``members``, ``rules`` and
``events``.  It may have ``without``, the title of a rule that its members break, ``start``, the time at which
the page opens, and ``back``, the name of a file to link to.  If ``simplified`` is true, the page hides its
details, and shows a word such as "term" only after a note has used it.

Members are numbered from 1.  Each event has ``at``, the time in milliseconds, and a ``kind``.
Many have a ``rule``, which is a key of ``rules``.  The kinds and their fields:

``member``: member, and some of state, role, term, vote, leader, commit, applied, durable, timeout, progress
    Changes to a member.  ``durable`` is the last entry on its disk, and ``timeout`` an election
    timeout that starts now.  A leader's ``progress`` has ``[nextIndex, matchIndex]`` for each other member.
    ``gives_up`` is true if a candidate becomes a follower because it can no longer get a majority.
    ``voters`` lists the voters in this member's configuration.  By default, all members are voters.
``log``: member, from, entries, base
    From the index ``from`` on, the log has exactly these entries.  Each one is ``[term, text, kind]``.
    A snapshot covers the entries up to ``base``.
``send``: id, from, to, type, term, text, name, fields, refused, routine, notable, entries, due
    A message is sent.  ``due`` is its arrival time.  ``fields`` holds its content, with the field names of
    figure 2, and ``name`` overrides the page's default name for its type.  A ``routine`` message concerns
    only the servers' bookkeeping entries, such as their version, and the page lists it with the heartbeats.
    A ``notable`` heartbeat is listed with the other messages instead.
``arrive``, ``drop``: id
    The message arrives, or is lost.  A ``drop`` with ``by_user`` is a main event.
``links``: cut
    All links that are cut now.
``fault``: id, name, text, members; or id, ended
    A fault starts or ends.
``call``: id, client, member, method, text, writes, index, term, outcome, answer
    A client request.  Later events with the same ``id`` report its log entry and its outcome, in any order.
``response``: tag, member, outcome, answer
    The progress of a call that the lab makes for a page.  ``outcome`` is empty until the call has ended.
``note``: text, level, member, calls, blames, clues
    Anything else.  If ``level`` is ``wrong``, the note reports a violation.  The page keeps the latest note
    visible, unless its level is ``wrong`` or ``aside``.  A note with ``blames`` stays visible too, with the
    sentences in ``clues``.  The page highlights what ``blames`` names: a ``member``, and an entry by its
    ``index``, ``term`` and ``label``.
``reset``: members
    The following events describe the whole state again, for example when a lesson goes back.
    ``members``, if present, replaces all members.  The page doesn't list events that have ``restated``.

The lab sends at most 20 batches of events per second.  If a batch would be too large, changes to the same
member are merged, and other events are left out and counted in ``skipped``.  A batch with ``reset``
describes the whole state, and has ``partial`` if the page will miss earlier events.  If ``cluster`` in its
``recording`` has changed, the page starts again, because another cluster has replaced the old one.
"""
