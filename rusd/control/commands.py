"""The declarations of all control commands.  CONTRIBUTING.md explains how to add one.

The control API's routes, its reference page, and the Node and Java methods are generated from this list.
Tests check the Python and Go methods against it.
"""

from attrs import evolve

from rusd.control.declarations import Argument, Command, Kind, Target
from rusd.control.holds import WAIT_SECONDS

_METHOD = Argument(
    "method",
    Kind.TEXT,
    'The calls to select: "read", "write", a gRPC method such as "KV/Put", or a pattern such as "Lease/*".',
)
_ANY_METHOD = evolve(_METHOD, default="*", is_leading=True)
_ERROR = Argument("error", Kind.TEXT, 'An etcd error message, such as "request timed out".')
_STREAM_ERROR = evolve(_ERROR, default="no leader", is_leading=True)
_TIMES = Argument(
    "times", Kind.INTEGER, "How many times to inject the fault. null means always.", 1, allows_null=True
)
_KEY = Argument("key", Kind.BYTES, "Select only this key.", None)
_PREFIX = Argument("prefix", Kind.BYTES, "Select only keys with this prefix.", None)
_CLIENT = Argument("client", Kind.CLIENT, "Select only this client, as named in `address_for`.", None)
_SKIP = Argument("skip", Kind.INTEGER, "Let this many selected calls pass first.", 0)
_COUNT = Argument("count", Kind.INTEGER, "How many calls or events to wait for.", 1)
_TIMEOUT = Argument("timeout", Kind.SECONDS, "The maximum time to wait.", WAIT_SECONDS)
_UNSERVED = Argument(
    "unserved", Kind.BOOLEAN, "Count every call on arrival, even if it fails or gets no response.", False
)
_HOLD = Argument("hold", Kind.HOLD, "The result of `hold`, `hold_events` or `lag_events`.")
_LEASE = Argument("lease", Kind.LEASE_ID, "Select only the lease with this id.", None)
_WATCH = Argument("watch", Kind.INTEGER, "Select only the watch with this id, from `watches`.", None)
_EXCLUDE = Argument("exclude", Kind.PREFIXES, "Skip keys with these prefixes, and their leases.", None)
_PRESET = Argument(
    "preset", Kind.TEXT, '"kubernetes" excludes the keys that a running API server needs.', None
)
_MEMBER = Argument("member", Kind.INTEGER, "The member's number, starting at 0.", aliases=("index",))
_POINT = Argument("point", Kind.TEXT, 'The name of a crash point, such as "walBeforeSync".')
_PASSES = evolve(_SKIP, about="Let the member pass the point this many times first.")
_SLEEP = Argument("seconds", Kind.SECONDS, "How long the member is paused.")

_KEY_FILTERS = (_KEY, _PREFIX, _CLIENT)
_CALL_FILTERS = (*_KEY_FILTERS, _SKIP)

_CALLS = (
    Command(
        "fail",
        "Make the next selected calls fail with an etcd error. The test fails if too few calls arrive.",
        [
            _METHOD,
            _ERROR,
            _TIMES,
            Argument("applied", Kind.BOOLEAN, "Apply each call before it fails.", False),
            *_CALL_FILTERS,
        ],
        Kind.FAILURE,
        by="faults",
    ),
    Command(
        "delay",
        "Delay the selected calls before the server applies them. The test fails if no call arrives.",
        [
            _METHOD,
            Argument("seconds", Kind.SECONDS, "How long each call waits."),
            evolve(_TIMES, default=None),
            *_CALL_FILTERS,
        ],
        Kind.DELAY,
        by="faults",
    ),
    Command(
        "end_delay",
        "End a delay, and wait until the server has applied the calls that were still delayed. "
        "A second call does nothing.",
        [
            Argument(
                "delay",
                Kind.DELAY,
                "The result of `delay`. Between tests, send 0 to apply all delayed calls.",
            )
        ],
        by="handles",
    ),
    Command(
        "drop_answer",
        "Apply the next selected calls, but never respond. The test fails if too few calls arrive.",
        [_METHOD, _TIMES, *_CALL_FILTERS],
        Kind.FAILURE,
        by="faults",
    ),
    Command(
        "end_failure",
        "Stop failing calls or dropping responses. The test still fails if too few calls have arrived. "
        "A second call does nothing.",
        [Argument("failure", Kind.FAILURE, "The result of `fail` or `drop_answer`.")],
        by="handles",
    ),
    Command(
        "hold",
        "Hold back the next selected calls until `release`. Use this to test a race. The test fails if "
        "no call arrives.",
        [_METHOD, _TIMES, *_CALL_FILTERS],
        Kind.HOLD,
        by="faults",
    ),
    Command(
        "wait",
        "Wait until a hold has caught calls or events, and return the last such call.",
        [_HOLD, _TIMEOUT, _COUNT],
        Kind.HELD_CALL,
        by="handles",
    ),
    Command(
        "release",
        "End a hold, and wait until the server has applied the held calls. A second release does nothing.",
        [_HOLD, _TIMEOUT],
        by="handles",
    ),
    Command(
        "address_for",
        "Return an address for one client. Faults can then select that client by its name.",
        [
            Argument("name", Kind.TEXT, "The client's name.", aliases=("client",)),
            Argument("port", Kind.INTEGER, "A fixed port, for a single server. 0 picks a free port.", 0),
            Argument("endpoints", Kind.INTEGER, "How many ports a single server gives the client.", 1),
        ],
        Kind.ADDRESS,
        by="faults",
    ),
    Command(
        "wait_for_call",
        "Wait until selected calls have succeeded, and return the last one. Past calls count too, but a wait "
        "that is repeated after a fault counts only the calls since that fault, and open watches. A call has "
        "succeeded if its client has a response without an error, its watch exists, or it has its place in a "
        "lock's queue. When the time is up, the wait fails. It is a timeout only if no selected call has "
        "failed, has no response yet, or may be forgotten.",
        [
            _ANY_METHOD,
            evolve(_COUNT, about="How many calls to wait for."),
            _TIMEOUT,
            *_CALL_FILTERS,
            _UNSERVED,
        ],
        Kind.CALL,
        by="faults",
    ),
    Command(
        "calls_matching",
        "Return the selected past calls, oldest first. The server keeps the latest 10,000 calls, or more if "
        "its environment sets `RUSD_MAX_CALLS`. If older ones may match, this fails. It also fails instead "
        'of returning nothing during a "refused" or "down" outage for the selected client.',
        [_ANY_METHOD, *_CALL_FILTERS],
        Kind.CALLS,
        by="faults",
    ),
    Command("clear_calls", "Clear the recorded calls and the timeline."),
    Command(
        "clear_faults",
        "Drop all planned faults, release all holds, and end all outages. After this, the test doesn't fail "
        "for the faults that have hit nothing.",
    ),
)

_STREAMS = (
    Command(
        "watches",
        "Return the selected open watches, oldest first.",
        _KEY_FILTERS,
        Kind.WATCHES,
        by="faults.open_watches",
    ),
    Command(
        "hold_events",
        "Hold back the watch events of the selected keys until `release`. The writes themselves succeed. "
        "The test fails if no event is held.",
        _KEY_FILTERS,
        Kind.HOLD,
        by="faults",
    ),
    Command(
        "lag_events",
        "Delay each watch event for the selected keys, until `release`. The test fails if there is none.",
        [Argument("seconds", Kind.SECONDS, "How long each event waits."), *_KEY_FILTERS],
        Kind.HOLD,
        by="faults",
    ),
    Command(
        "break_watches",
        "End each stream that has a selected watch, and return the number of streams. The error "
        '"required revision has been compacted" compacts the history and cancels the watches instead. '
        "The test fails if there is no such watch.",
        [_STREAM_ERROR, *_KEY_FILTERS, _WATCH],
        Kind.INTEGER,
    ),
    Command(
        "break_renewals",
        "End the lease keep-alive streams, and return how many there were. The leases stay until they "
        "expire. The test fails if there is no such stream.",
        [_STREAM_ERROR, _CLIENT],
        Kind.INTEGER,
        by="faults",
    ),
)

_SERVER = (
    Command(
        "outage",
        "Make the server unavailable until the outage is ended. The test fails if no client uses the "
        'address at any time in the test. A "refused" outage fails it only if it is for one client, and a '
        'program uses the server\'s own address instead. A "down" outage never fails it.',
        [
            Argument(
                "kind",
                Kind.TEXT,
                '"refused" closes and refuses connections. '
                '"down" kills the server, and restarts it when the outage ends. '
                '"cut off" acts like a partitioned member, whose data gets stale. "no leader" does the same, '
                "but a call that would time out fails at once with that error. "
                '"silent" keeps connections open, but never responds.',
                "refused",
                is_leading=True,
            ),
            _CLIENT,
        ],
        Kind.OUTAGE,
        by="handles",
    ),
    Command(
        "end_outage",
        "End an outage, and wait until clients can connect again. A second call does nothing.",
        [Argument("outage", Kind.OUTAGE, "The result of `outage`.")],
        by="handles",
    ),
    Command(
        "expire_logins",
        "Expire the clients' auth tokens, and return how many there were. The test fails if there is none.",
        [_CLIENT],
        Kind.INTEGER,
    ),
    Command(
        "advance",
        "Advance the lease clock, without waiting. Afterwards, the expired leases and their keys are gone.",
        [Argument("seconds", Kind.SECONDS, "How far to advance the lease clock.")],
        targets=Target.RUSD,
    ),
    Command(
        "lose_leader",
        "Make the leader step down, and delay the next election. This returns immediately.",
        [Argument("seconds", Kind.SECONDS, "How long to delay the election.", 3.0, is_leading=True)],
        targets=Target.RUSD,
    ),
    Command(
        "compact",
        "Delete the old revisions of all keys, and return the oldest revision that remains.",
        [
            Argument(
                "revision",
                Kind.REVISION,
                "The oldest revision to keep. 0 means the current one.",
                0,
                is_leading=True,
            )
        ],
        Kind.REVISION,
        by="data",
    ),
    Command(
        "fill_quota",
        'Make writes fail with "database space exceeded", until `restore`, or until the alarm is disarmed.',
        by="data",
    ),
    Command(
        "restart",
        "Kill the server, and restart it with the same data and ports.",
        targets=Target.SERVER | Target.MEMBER,
    ),
    Command(
        "stale_reads",
        "Replay earlier responses to repeated reads, until `clear_faults`.",
        [
            Argument(
                "share", Kind.NUMBER, "The fraction of reads to affect, from 0 to 1.", 1.0, is_leading=True
            ),
            Argument(
                "serializable", Kind.BOOLEAN, "Affect serializable reads instead of linearizable ones.", False
            ),
        ],
        targets=Target.PROXY,
    ),
)

_DATA = (
    Command(
        "put",
        "Write a key, and return the revision. This bypasses faults and authentication.",
        [
            Argument("key", Kind.BYTES, "The key."),
            Argument("value", Kind.BYTES, "The value."),
            Argument("lease", Kind.LEASE_ID, "The lease to attach the key to. 0 means none.", 0),
        ],
        Kind.REVISION,
        by="data",
    ),
    Command(
        "get", "Return the value of a key.", [Argument("key", Kind.BYTES, "The key.")], Kind.VALUE, by="data"
    ),
    Command(
        "items",
        "Return keys with their values.",
        [evolve(_PREFIX, default="", is_leading=True)],
        Kind.ITEMS,
        by="data",
    ),
    Command(
        "delete",
        "Delete a key, or all keys with a prefix. Return the number of deleted keys.",
        [evolve(_KEY, is_leading=True), _PREFIX],
        Kind.INTEGER,
        by="data",
    ),
    Command("leases", "Return the selected leases.", [_LEASE, *_KEY_FILTERS], Kind.LEASES, by="data"),
    Command(
        "expire_leases",
        "Expire the selected leases, as if their renewals were lost, and return how many there were.",
        [
            _LEASE,
            *_KEY_FILTERS,
            Argument(
                "notify", Kind.BOOLEAN, "Notify the clients immediately, not at their next renewal.", False
            ),
        ],
        Kind.INTEGER,
        by="data",
    ),
    Command(
        "checkpoint",
        "Copy all keys and leases for `restore`. The server keeps the 100 most recently used checkpoints.",
        [_EXCLUDE, _PRESET],
        Kind.CHECKPOINT,
        by="data",
    ),
    Command(
        "restore",
        "Reset the keys and leases to a checkpoint, and return how many had changed. Watchers see the reset.",
        [
            Argument("checkpoint", Kind.CHECKPOINT, "The result of `checkpoint`."),
            _EXCLUDE,
            _PRESET,
            Argument(
                "until_quiet", Kind.SECONDS, "Repeat the reset until nothing changes for this long.", 0.0
            ),
            _TIMEOUT,
        ],
        Kind.INTEGER,
        by="data",
    ),
)

_HINTS = (
    Command(
        "take_hints",
        "Return the hints about why the test could pass despite a bug, keyed by name, and clear them.",
        result=Kind.TEXTS,
        by="faults.hints.take",
    ),
    Command(
        "ignore_hint",
        "Suppress a hint until `take_hints`, which the helpers call at the end of each test. With "
        '"no-watch", `break_watches` may find no watch. With "forgotten-calls", older calls may be missing.',
        [
            Argument(
                "name",
                Kind.TEXT,
                '"no-watch", "missed-nothing", "renewed-lease", "etcd-bug" or "forgotten-calls".',
            )
        ],
        by="faults.hints.ignore",
    ),
)

_MEMBERS = (
    Command("leader", "Wait for a leader, and return its number.", result=Kind.INTEGER),
    Command(
        "move_leader",
        "Make another member the leader, and return its number.",
        [
            Argument(
                "to", Kind.INTEGER, "The new leader. By default, any other member.", None, is_leading=True
            )
        ],
        Kind.INTEGER,
    ),
    Command("kill", "Stop a member abruptly, like kill -9. It keeps its data and its port.", [_MEMBER]),
    Command(
        "restart",
        "Restart a member, killing it first if it is running. Without `member`, restart all members.",
        [
            evolve(_MEMBER, default=None, is_leading=True),
            Argument("wiped", Kind.BOOLEAN, "Start the member with an empty disk.", False),
        ],
    ),
    Command("pause", "Pause a member until `resume`, as SIGSTOP does.", [_MEMBER]),
    Command("resume", "Resume a paused member.", [_MEMBER]),
    Command(
        "cut",
        "Cut links between members until `heal`. Clients still reach all members.",
        [
            evolve(_MEMBER, aliases=("index", "one")),
            Argument(
                "other",
                Kind.INTEGER,
                "The member at the other end. By default, all other members.",
                None,
                is_leading=True,
            ),
        ],
    ),
    Command("heal", "Restore all links."),
    Command(
        "add_member",
        "Add a member, and return its number once it is serving clients.",
        result=Kind.INTEGER,
        changes_members=True,
    ),
    Command(
        "remove_member", "Remove a member. The others keep their numbers.", [_MEMBER], changes_members=True
    ),
)

_CRASH_POINTS = (
    Command(
        "crash_at",
        "Make a member crash when it reaches a point in its code. The test fails if it never gets there.",
        [
            _MEMBER,
            _POINT,
            _PASSES,
            Argument(
                "power_loss", Kind.BOOLEAN, "The member also loses the data that it has not synced.", False
            ),
        ],
        targets=Target.CLUSTER,
    ),
    Command(
        "sleep_at",
        "Pause a member when it reaches a point in its code.",
        [_MEMBER, _POINT, _SLEEP, _PASSES, _TIMES],
        targets=Target.CLUSTER,
    ),
    Command(
        "wait_for_crash",
        "Wait until a member has crashed after `crash_at`, and return the name of the point.",
        [_MEMBER, evolve(_TIMEOUT, default=30.0)],
        Kind.TEXT,
        targets=Target.CLUSTER,
    ),
    Command(
        "crash_at",
        "Make the server process exit when it reaches a point in its code.",
        [_POINT, _PASSES],
        targets=Target.SERVER,
    ),
    Command(
        "sleep_at",
        "Pause the server when it reaches a point in its code.",
        [_POINT, _SLEEP, _PASSES, _TIMES],
        targets=Target.SERVER,
    ),
    Command(
        "crash_points",
        "Return the description of each crash point, keyed by name.",
        result=Kind.TEXTS,
        targets=Target.SERVER | Target.CLUSTER,
    ),
)

GROUPS: dict[str, tuple[Command, ...]] = {
    "Calls": _CALLS,
    "Watches and renewals": _STREAMS,
    "The whole server": _SERVER,
    "Keys and leases": _DATA,
    "Hints": _HINTS,
    "Members and links": tuple(evolve(command, targets=Target.CLUSTER) for command in _MEMBERS),
    "Crash points": _CRASH_POINTS,
}
"""The commands, grouped by their heading in the reference."""

COMMANDS = tuple(command for group in GROUPS.values() for command in group)


def commands_for(target: Target) -> list[Command]:
    """Return the commands that apply to ``target``."""
    return [command for command in COMMANDS if target in command.targets]
