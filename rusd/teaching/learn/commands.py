"""The language of the lessons and of the prompt: commands (``crash a``) and conditions (``a leads``).

Each command and condition is a pattern.  The words in capitals stand for names, values and numbers.
"""

import re
from collections.abc import Callable, Container, Sequence
from difflib import get_close_matches
from functools import cached_property

import attrs

from rusd.raft import Node
from rusd.teaching.events import wording
from rusd.teaching.events.recorder import Recorder
from rusd.teaching.learn import given
from rusd.teaching.learn.cluster import NUMBERED, Cluster, StepError, spellings
from rusd.teaching.learn.given import MAX_VALUE_LENGTH

_PLACEHOLDERS = {  # the pattern for each word in capitals, and an example
    "SERVER": (r"(\S+)", "c"),
    "NAME": (r"(\S+)", "a"),
    "LEADER": (r"(\S+)", "a"),
    "SENDER": (r"(\S+)", "a"),
    "STATE": (r"(.+)", "log 1 1 2:x"),
    "SERVERS": (r"(\S+(?: \S+)*)", "b c"),
    "VALUE": (r"(\S+)", "x"),
    "REQUEST": (r"(\S+)", "p1"),
    "ENTRY": (r"(\S+)", "2:x"),
    "ENTRIES": (r"(\S+(?: \S+)*)", "1:x 2:y"),
    "NUMBER": (r"(\d{1,3})", "2"),
    "CONDITION": (r"(.+)", "a leads"),
}
_SERVER_PLACEHOLDERS = frozenset({"SERVER", "NAME", "LEADER", "SENDER", "SERVERS"})
_COMMON_WORDS = frozenset(
    {"a", "as", "at", "does", "from", "has", "have", "in", "is", "not", "the", "to", "until"}
)
_LAB_WORDS = {"kill": "crash", "cut": "disconnect", "heal": "reconnect", "put": "write", "get": "read"}
GIVEN, START = "given", "start"
_BEFORE_FREE_WORD = re.compile(
    r"write|add|(expect|deliver until)( \S+ (answers|lacks|has|has committed|has not committed))?"
)
"""The beginnings of a line after which a value or a new server's name follows, which may start with #."""


class CommandError(Exception):
    """Raised when a line is not a valid command or condition.  The message suggests valid ones."""


@attrs.frozen(slots=False)
class Phrase[T]:
    """A command or condition: its pattern, its help text, and the function called with the matched words."""

    pattern: str
    meaning: str
    action: Callable[..., T]

    @cached_property
    def expression(self) -> re.Pattern[str]:
        """The pattern as a regular expression."""
        words = self.pattern.split()
        return re.compile(
            " ".join(_PLACEHOLDERS[word][0] if word in _PLACEHOLDERS else word for word in words)
        )

    @property
    def example(self) -> str:
        """The pattern with example words, such as ``write x to a``."""
        return self._filled_in(1)

    def _filled_in(self, column: int) -> str:
        words = self.pattern.split()
        return " ".join(_PLACEHOLDERS[word][column] if word in _PLACEHOLDERS else word for word in words)


def _find[T](phrases: Sequence[Phrase[T]], line: str, kind: str) -> Callable[[Cluster], T]:
    words = " ".join(line.split())
    for phrase in phrases:
        found = phrase.expression.fullmatch(words)
        if found:
            action, groups = phrase.action, found.groups()
            return lambda cluster: action(cluster, *groups)
    raise _NoPhraseError(phrases, words, kind)


class _NoPhraseError(CommandError):
    """Raised when no phrase matches.

    Suggestions are computed only when the error is displayed, because parsing a lesson also tries to match
    its prose.
    """

    def __str__(self) -> str:
        return _correction(*self.args)


def _correction[T](phrases: Sequence[Phrase[T]], words: str, kind: str) -> str:
    """Return an error message that suggests valid alternatives to ``words``."""
    similar, meant = [], [_LAB_WORDS.get(word.lower(), word) for word in words.split()]
    for phrase in phrases:
        keywords = set(phrase.pattern.split()) - _PLACEHOLDERS.keys() - _COMMON_WORDS
        if any(get_close_matches(word, keywords, n=1, cutoff=0.7) for word in meant):
            similar.append(phrase)
    if not similar:
        return f"`{words}` is not a {kind}. Valid examples: {_quoted(phrases)}"
    return f"`{words}` is not a {kind}. Try something like {_quoted(similar)}"


def _quoted[T](phrases: Sequence[Phrase[T]]) -> str:
    return ", ".join(f"`{phrase.example}`" for phrase in phrases)


# -- conditions -----------------------------------------------------------------------------------


def _leads(cluster: Cluster, name: str, term: str | None = None) -> bool:
    server = cluster.server(name)
    return server in cluster.leaders() and (term is None or cluster.running(name).term == int(term))


def _check_word(cluster: Cluster, word: str, *, is_in_log: bool) -> None:
    """Raise ``StepError`` unless ``word`` is a value or an entry, because every log would lack it.

    A value that has not been written is accepted, unless it looks like a mistake: ``[1:x]`` is copied from a
    diagram, ``.`` is meant as the blank entry, and a number in a log is meant as a term or an index.
    """
    value = re.sub(r"^[1-9][0-9]*:", "", word)
    if word in cluster.values or value in cluster.values or value == wording.BLANK:
        return
    is_value = re.fullmatch(rf"[!-~]{{1,{MAX_VALUE_LENGTH}}}(/[a-z][0-9]+)?", value)
    looks_wrong = re.search(r"^\.$|^[\[(]|:", value) or (is_in_log and word.isdigit())
    if not is_value or looks_wrong:
        raise StepError(
            f"`{word}` is neither a value that was written nor an entry. Write a value such as x, an entry"
            f" such as 2:x, or a blank entry such as 2:{wording.BLANK}"
        )


def _has(cluster: Cluster, name: str, entries: str) -> bool:
    """Return whether a server's log contains the given entries consecutively."""
    log = [spellings(entry) for entry in cluster.server(name).entries]
    wanted = entries.split()
    for word in wanted:
        _check_word(cluster, word, is_in_log=True)
    starts = range(len(log) - len(wanted) + 1)
    return any(all(word in log[at] for at, word in enumerate(wanted, start)) for start in starts)


def _has_committed(cluster: Cluster, name: str, word: str) -> bool:
    server = cluster.server(name)
    _check_word(cluster, word, is_in_log=True)
    in_snapshot = [each for each in cluster.committed if each.index <= server.base_index]
    in_log = [each for each in server.entries if each.index <= server.commit]
    return any(word in spellings(each) for each in in_snapshot + in_log)


def _is_committed(cluster: Cluster, word: str) -> bool:
    _check_word(cluster, word, is_in_log=False)
    return cluster.was_committed(word)


def _is_in_term(cluster: Cluster, name: str, term: str) -> bool:
    return cluster.running(name).term == int(term)


def _same_logs(cluster: Cluster, names: str) -> bool:
    logs = [[wording.label(entry) for entry in cluster.server(name).entries] for name in names.split()]
    return all(log == logs[0] for log in logs)


CONDITIONS: tuple[Phrase[bool], ...] = (
    Phrase("no server leads", "there is no leader", lambda cluster: not cluster.leaders()),
    Phrase("SERVER leads", "the server is the leader", _leads),
    Phrase("SERVER leads term NUMBER", "the server is the leader of this term", _leads),
    Phrase("SERVER does not lead", "the server is not the leader", lambda *a: not _leads(*a)),
    Phrase("SERVER is in term NUMBER", "this is the server's current term", _is_in_term),
    Phrase("SERVER lacks ENTRY", "the log does not contain this entry or value", lambda *a: not _has(*a)),
    Phrase("SERVER has committed ENTRY", "the server knows that this entry is committed", _has_committed),
    Phrase(
        "SERVER has not committed ENTRY",
        "the server does not know that this entry is committed",
        lambda *a: not _has_committed(*a),
    ),
    Phrase("SERVER has ENTRIES", "the log contains these entries, such as 2:x or x", _has),
    Phrase("SERVERS have the same log", "these servers have identical logs", _same_logs),
    Phrase("VALUE is committed", "a server has committed this value or entry", _is_committed),
    Phrase(
        "VALUE is not committed",
        "no server has committed this value or entry",
        lambda *a: not _is_committed(*a),
    ),
    Phrase(
        "SERVER answers VALUE",
        "the latest read on this server returned this value",
        lambda cluster, name, value: cluster.server(name).answer == value,
    ),
    Phrase(
        "SERVER does not answer",
        "the latest read on this server hasn't returned yet",
        lambda cluster, name: cluster.server(name).answer is None,
    ),
    Phrase(
        "SERVER refuses",
        "the server rejected the latest request",
        lambda cluster, name: bool(cluster.server(name).refusal),
    ),
    Phrase(
        "a promise is broken",
        "one of Raft's safety properties is violated",
        lambda cluster: cluster.violations > 0,
    ),
)


def condition(text: str) -> Callable[[Cluster], bool]:
    """Return the function that checks a condition.

    Raises :class:`CommandError` if ``text`` is not a condition.
    """
    return _find(CONDITIONS, text, "condition")


# -- commands -------------------------------------------------------------------------------------


def _write(cluster: Cluster, value: str, name: str, suffix: str = "") -> None:
    if len(value) > MAX_VALUE_LENGTH or not value.isascii():
        raise StepError(
            f"a value must be a short ASCII word: at most {MAX_VALUE_LENGTH} letters, digits or symbols"
        )
    cluster.write(value + suffix, name)


def _write_as(cluster: Cluster, value: str, request: str, name: str) -> None:
    if not NUMBERED.fullmatch(f"{value}/{request}"):
        raise StepError(
            "a request must be a client's letter followed by a serial number from 1 to 999, such as p1"
        )
    _write(cluster, value, name, f"/{request}")


def _cut(cluster: Cluster, name: str, others: str) -> None:
    if "from" in cluster.servers:  # then this is a list of servers
        cluster.disconnect([name, "from", *others.split()])
    else:
        cluster.cut(name, others.split())


def _cut_one_way(cluster: Cluster, sender: str, receivers: str) -> None:
    if {"from", "to"} <= cluster.servers.keys():  # then this is a list of servers
        cluster.disconnect(["from", sender, "to", *receivers.split()])
    else:
        cluster.cut_one_way(sender, receivers.split())


def _disconnect(cluster: Cluster, names: str) -> None:
    if {"from", "to"}.intersection(names.split()) - cluster.servers.keys():
        raise StepError(
            "name one server before `from`, and the others after it: `disconnect a from b c`."
            " To cut only one direction, name one sender: `disconnect from a to b c`"
        )
    cluster.disconnect(names.split())


def _deliver(cluster: Cluster) -> None:
    cluster.deliver()


def _deliver_rounds(cluster: Cluster, count: str) -> None:
    for _ in range(int(count)):
        cluster.deliver_round()  # does nothing if there are no messages


def _deliver_until(cluster: Cluster, text: str) -> None:
    holds = condition(text)
    if not cluster.deliver(lambda: holds(cluster)):
        but = " except the held ones" if cluster.in_flight else ""
        raise StepError(f"it is not true that {text}, even after all messages{but} are delivered")


def _for_one_message(verb: str, meaning: str, action: Callable[[Cluster, int], None]) -> list[Phrase[None]]:
    return [
        Phrase(f"{verb} message NUMBER", meaning, lambda cluster, number: action(cluster, int(number))),
        Phrase(
            f"{verb} from SENDER to SERVER",
            "the same, for the oldest such message",
            lambda cluster, *route: action(cluster, cluster.oldest_message(*route)),
        ),
    ]


def _state(*words: str) -> dict[str, given.Given]:
    try:
        return given.parse(" ".join(words))
    except given.StateError as error:
        raise CommandError(str(error)) from None


_MESSAGE_COMMANDS = (
    *_for_one_message("deliver", "only this message in flight arrives", Cluster.deliver_message),
    *_for_one_message("hold", "this message waits until you deliver it by itself", Cluster.hold_message),
    *_for_one_message("drop", "this message is lost", Cluster.drop_message),
    *_for_one_message("duplicate", "a copy of this message is in flight too", Cluster.duplicate_message),
)

COMMANDS: tuple[Phrase[None], ...] = (
    Phrase("timeout SERVER", "its election timeout expires", Cluster.time_out),
    Phrase("deliver", "messages are delivered until none are left", _deliver),
    Phrase("deliver NUMBER", "the same, for this many rounds", _deliver_rounds),
    Phrase("deliver until CONDITION", "the same, until a condition such as `a leads` holds", _deliver_until),
    *_MESSAGE_COMMANDS,
    Phrase("write VALUE to SERVER", "a client writes a new value", _write),
    Phrase("write VALUE as REQUEST to SERVER", "the same; p1 is command 1 of client p", _write_as),
    Phrase("read from SERVER", "a client reads the latest value", Cluster.read),
    Phrase("heartbeat LEADER", "it sends a heartbeat to all followers", Cluster.heartbeat),
    Phrase("wait", "time passes until a timeout expires", Cluster.wait),
    Phrase("crash SERVER", "it stops, and only its disk survives", Cluster.crash),
    Phrase("restart SERVER", "it restarts from its disk", Cluster.restart),
    Phrase("slow SERVER", "its disk stops completing writes", Cluster.slow_down),
    Phrase("sync SERVER", "its disk completes pending and future writes", Cluster.sync),
    Phrase(
        "disconnect from SENDER to SERVERS",
        "its links to these servers are cut in only this direction",
        _cut_one_way,
    ),
    Phrase("disconnect NAME from SERVERS", "only its links to these servers are cut", _cut),
    Phrase(
        "disconnect SERVERS",
        "they are cut off from the other servers, instead of the group that was cut off before",
        _disconnect,
    ),
    Phrase("reconnect", "all servers can reach each other again", Cluster.reconnect),
    Phrase("lose", "all messages in flight are lost", Cluster.lose),
    Phrase("compact SERVER", "a snapshot replaces its committed entries", Cluster.compact),
    Phrase("add SERVER at LEADER", "it becomes a member", Cluster.add),
    Phrase("remove SERVER at LEADER", "it is no longer a member", Cluster.remove),
    Phrase("transfer from LEADER to SERVER", "the leader transfers its leadership", Cluster.transfer),
    Phrase(
        f"{GIVEN} SERVERS STATE",
        "in a new cluster, their disks hold this state: `term 3 vote a commit 1 log 1 2:x`, or some of"
        " these parts",
        lambda cluster, *words: cluster.give(_state(*words)),
    ),
    Phrase(START, "the given state is checked, and all servers start from it as followers", Cluster.start),
)

REMEMBER, GO_BACK = "remember", "go back"

PLAYER_COMMANDS = (
    ("servers SERVERS", "a new cluster starts: `servers a b c`"),
    ("servers SERVERS with PreVote", "the same, with PreVote and CheckQuorum"),
    (REMEMBER, "save the current state for `go back`"),
    (GO_BACK, "return to the state at the last `remember`"),
)
"""Commands handled by :class:`rusd.teaching.learn.player.Player` itself, because they replace the cluster."""


def without_comment(line: str, servers: Container[str]) -> str:
    """Return the words of a command before its comment, which begins with a word that starts with #.

    A value or the name of one of the ``servers`` is not a comment, as in ``write #1 to a``.
    """
    kept: list[str] = []
    for word in line.split():
        if word.startswith("#") and word not in servers and not _BEFORE_FREE_WORD.fullmatch(" ".join(kept)):
            break
        kept.append(word)
    return " ".join(kept)


def starts_cluster(line: str) -> bool:
    """Return whether ``line`` is a ``servers`` command, which doesn't need an existing cluster."""
    return line.split()[:1] == ["servers"]


def servers_in(line: str) -> list[str]:
    """Return the words of a command that stand for servers, such as ``a`` in ``write x to a``."""
    if line.startswith(f"{GIVEN} "):  # its pattern doesn't tell where the names end
        return list(_state(*line.split()[1:]))
    for phrase in COMMANDS:
        if found := phrase.expression.fullmatch(line):
            slots = [word for word in phrase.pattern.split() if word in _PLACEHOLDERS]
            filled = zip(slots, found.groups(), strict=True)
            return [*words.split() for slot, words in filled if slot in _SERVER_PLACEHOLDERS]
    return []


def picks_message(line: str) -> bool:
    """Return whether ``line`` is a command for a single message."""
    return any(phrase.expression.fullmatch(line) for phrase in _MESSAGE_COMMANDS)


def start(line: str, node_class: type[Node], recorder: Recorder | None = None) -> Cluster:
    """Create the cluster described by a ``servers`` command.

    Raises :class:`CommandError` if the server names are invalid.
    """
    words = line.split()
    with_pre_vote = words[-2:] == ["with", "PreVote"]
    names = words[1:-2] if with_pre_vote else words[1:]
    if not names or not all(
        name.isascii() and name.isalnum() and name.islower() and len(name) <= 4 for name in names
    ):
        raise CommandError(
            "server names must be short lowercase words, for example `servers a b c`"
            " or `servers a b c with PreVote`"
        )
    return Cluster(names, node_class, pre_vote=with_pre_vote, recorder=recorder)


def command(line: str) -> Callable[[Cluster], None]:
    """Return a function that executes the command in ``line``, raising ``StepError`` if it can't.

    Raises :class:`CommandError` if ``line`` is not a valid command.
    """
    words = line.split()
    if words[:2] == ["deliver", "until"]:
        condition(" ".join(words[2:]))  # to find a mistake before the first message is delivered
    elif words[:1] == [GIVEN]:
        _state(*words[1:])
    return _find(COMMANDS, line, "command")
