"""The ``rusdutl`` command-line interface.

The exit status is 0 on success and 1 on error.
"""

import argparse
import gc
import io
import json
import os
import re
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NoReturn

from rusd.base.arguments import Parser, completion_script, describe_completion, offer, seconds
from rusd.base.byte_sizes import readable_size
from rusd.base.default_signals import unblock
from rusd.base.endings import quiet_endings
from rusd.base.printable import printable
from rusd.rusdutl.output import Value, format_result
from rusd.version import ETCD_VERSION, RUSD_VERSION, platform_problem
lazy from rusd.config import UsageError
lazy from rusd.etcd_files import backend
lazy from rusd.etcd_files.backend import examine
lazy from rusd.etcd_files.bbolt import DatabaseError
lazy from rusd.etcd_files.database import open_database, read_backend
lazy from rusd.etcd_files.errors import RefusedError
lazy from rusd.member.storage import StorageError
lazy from rusd.rusdutl.defrag import defragment
lazy from rusd.rusdutl.log_dump import dump
lazy from rusd.rusdutl.migration import migrate
lazy from rusd.rusdutl.restore import RestoreOptions, restore
lazy from rusd.store.mvcc import MvccError
lazy from rusd.store.state import StateMachine, cluster_id

FILE_HELP = "a file from 'etcdctl snapshot save', or member/snap/db of a stopped etcd"


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command with ``arguments`` (by default ``sys.argv[1:]``), and return its exit status."""
    if problem := platform_problem():
        sys.exit(problem)
    if arguments is not None:
        return _run(arguments)
    with quiet_endings():
        unblock()
        return _run(sys.argv[1:])


def _run(arguments: Sequence[str]) -> int:
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # for ASCII-only terminals
    options = _parser().parse_args(_in_order(arguments))
    gc.disable()  # it would scan all keys repeatedly without finding any garbage
    try:
        for text in options.run(options):
            sys.stdout.write(text)
        sys.stdout.flush()
    except BrokenPipeError:  # as in `rusdutl wal dump | head`
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # for the flush at the end
    except (RefusedError, DatabaseError, MvccError, OSError, StorageError, UsageError) as error:
        sys.stderr.write(f"Error: {printable(str(error))}\n")
        return 1
    finally:
        gc.enable()
    return 0


# -- the commands ---------------------------------------------------------------------------------


def _status(options: argparse.Namespace) -> Iterable[str]:
    with open_database(options.filename, timeout=options.timeout) as database:
        status = examine(database)
    yield _result(
        options,
        Value(status.hash, "HASH", "Hash", "hash", f"{status.hash:x}"),
        Value(status.revision, "REVISION", "Revision", "revision"),
        Value(status.keys, "TOTAL KEYS", "Keys", "totalKey"),
        Value(status.size, "TOTAL SIZE", "Size", "totalSize", readable_size(status.size)),
        Value(status.version, "VERSION", "Version", "version"),
    )


def _hash_kv(options: argparse.Namespace) -> Iterable[str]:
    machine = StateMachine()
    with open_database(options.filename, timeout=options.timeout) as database:
        backend.load(machine, read_backend(database))
    job = machine.store.hash_kv(options.rev)
    while job.result is None:
        job.step()
    result = job.result
    yield _result(
        options,
        Value(result.hash, "HASH", "Hash", "hash"),
        Value(result.hash_revision, "HASH REVISION", "Hash revision", "hashRevision"),
        Value(result.compact_revision, "COMPACT REVISION", "Compact revision", "compactRevision"),
    )


def _restore(options: argparse.Namespace) -> Iterable[str]:
    directory = options.data_dir or f"{options.name}.etcd"
    _note("restoring snapshot", {"path": options.filename, "data-dir": directory})
    machine = restore(
        RestoreOptions(
            snapshot=options.filename,
            data_dir=options.data_dir,
            wal_dir=options.wal_dir,
            name=options.name,
            initial_cluster=options.initial_cluster,
            initial_cluster_token=options.initial_cluster_token,
            initial_advertise_peer_urls=options.initial_advertise_peer_urls,
            skip_hash_check=options.skip_hash_check,
            bump_revision=options.bump_revision,
            mark_compacted=options.mark_compacted,
            timeout=options.timeout,
        )
    )
    store = machine.store
    members = machine.members.all()
    cluster = {"cluster-id": f"{cluster_id([member.id for member in members]):x}", "local-member-id": "0"}
    for member in members:
        peer = {"id": f"{member.id:x}", "peer-urls": member.peer_urls, "is-learner": False}
        _note("added member", cluster | {f"added-peer-{name}": value for name, value in peer.items()})
    _note("restored snapshot", {"path": options.filename, "data-dir": directory})
    yield f"restored {store.key_count} keys at revision {store.current_revision} to {printable(directory)}\n"


def _migrate(options: argparse.Namespace) -> Iterable[str]:
    server = migrate(options.data_dir, options.output_dir, wal_dir=options.wal_dir, timeout=options.timeout)
    directory = printable(options.output_dir)
    yield f"{directory} is ready: start {server} with --data-dir={directory}\n"


def _defragment(options: argparse.Namespace) -> Iterable[str]:
    defragment(options.data_dir, options.wal_dir, timeout=options.timeout)
    _note("finished defragmenting directory", {"path": options.data_dir})
    return ()


def _dump_log(options: argparse.Namespace) -> Iterable[str]:
    for line in dump(options.directory):
        yield line + "\n"


def _version(_options: argparse.Namespace) -> Iterable[str]:
    yield f"rusdutl version: {RUSD_VERSION}\nAPI version: {ETCD_VERSION.rpartition('.')[0]}\n"


def _completion(options: argparse.Namespace) -> Iterable[str]:
    yield completion_script(_parser(), options.shell)


def _note(message: str, fields: Mapping[str, object]) -> None:
    """Write a log line in etcdutl's format, because scripts wait for some of those lines."""
    sys.stderr.write(f"{message}\t{json.dumps(fields)}\n")


def _result(options: argparse.Namespace, *values: Value) -> str:
    return format_result(values, options.write_out)


# -- the flags ------------------------------------------------------------------------------------


class _Parser(Parser):
    """Reports errors as etcdutl does."""

    def error(self, message: str) -> NoReturn:
        advice = f"Run '{self.prog} --help' for all flags."
        problem, question, guess = printable(message).partition(" Did you mean ")
        last = f"{question.lstrip()}{guess}\n" if question else ""
        self.exit(1, f"Error: {problem}\n{self.format_usage()}{advice}\n{last}")


BOOLEANS = ("--skip-hash-check", "--mark-compacted")
_HELP = ("-h", "--help")
_GROUPS = ("snapshot", "wal")
_TRUTH = dict.fromkeys(("1", "t", "T", "true", "TRUE", "True"), True) | dict.fromkeys(
    ("0", "f", "F", "false", "FALSE", "False"), False
)


def _in_order(arguments: Sequence[str]) -> list[str]:
    """Reorder an etcdutl command line, which may have flags anywhere, so that argparse accepts it.

    The result has the command, then the flags as ``--flag=value``, and then the files.
    """
    if list(arguments) in (["--version"], ["-V"]):
        return ["version"]
    words: list[str] = []
    flags: list[str] = []
    switches: dict[str, bool] = {}
    rest = iter(arguments)
    for argument in rest:
        name, has_value, value = argument.partition("=")
        if argument == "--":
            words += rest
        elif argument == "-" or not argument.startswith("-"):
            words.append(argument)
        elif name in BOOLEANS + _HELP and (not has_value or value in _TRUTH):
            switches[name] = _TRUTH.get(value, True)
        elif not has_value and (name.startswith("--") or name == "-w"):
            following = next(rest, None)
            flags.append(name if following is None else f"{name}={following}")
        else:
            flags.append(argument)
    if words[:1] == ["help"]:
        words, switches["--help"] = words[1:], True
    length = 2 if words and words[0] in _GROUPS else 1
    command, files = words[:length], words[length:]
    if len(command) < length and not flags:
        switches["--help"] = True
    flags = [name for name, is_on in switches.items() if is_on] + flags
    return command + flags + (["--", *files] if files else [])


def _parser() -> argparse.ArgumentParser:
    parser = _Parser(
        prog="rusdutl",
        description="Manage rusd's and etcd's files while no server is using them. `wal dump` can also read "
        "a running server's log.",
        epilog="The exit status is 0 on success, and 1 on any error, including an invalid command line.",
    )
    _add_common_flags(parser, timeout=10.0, write_out="simple")
    commands = parser.add_subparsers(title="commands", metavar="COMMAND", required=True)
    snapshot = commands.add_parser("snapshot", help="restore or inspect a snapshot")
    snapshots = snapshot.add_subparsers(title="commands", metavar="COMMAND", required=True)
    _add_restore(_command(snapshots, "restore", _restore, "create a rusd data directory from a snapshot"))
    status = _command(snapshots, "status", _status, "show a snapshot's hash, revision and size")
    status.epilog = "It prints the hash, the revision, the number of keys, the size and the storage version."
    status.add_argument("filename", metavar="FILE", help=FILE_HELP)
    hash_kv = _command(
        commands, "hashkv", _hash_kv, "show the hash of the history, like 'etcdctl endpoint hashkv'"
    )
    hash_kv.epilog = (
        "It prints the hash, the last revision that was hashed, and the revision of the last compaction."
    )
    hash_kv.add_argument("filename", metavar="FILE", help=FILE_HELP)
    hash_kv.add_argument(
        "--rev", metavar="N", type=_integer, default=0, help="last revision to hash (default: the newest)"
    )
    migrate = _command(
        commands,
        "migrate",
        _migrate,
        "convert a stopped server's data directory between etcd's format and rusd's",
    )
    migrate.epilog = (
        "The old directory is not modified. This works for a single-member cluster, and for a directory "
        "that `etcdutl snapshot restore` has just created. To migrate a larger cluster, use a snapshot."
    )
    migrate.add_argument(
        "--data-dir", metavar="FOLDER", required=True, help="data directory of the stopped server"
    )
    migrate.add_argument(
        "--output-dir",
        metavar="FOLDER",
        required=True,
        help="new data directory for the other server, including its log; it must be empty or not exist yet",
    )
    migrate.add_argument(
        "--wal-dir",
        metavar="FOLDER",
        default="",
        help="write-ahead log directory, if the server had a --wal-dir (default: in the data directory)",
    )
    defrag = _command(commands, "defrag", _defragment, "reclaim the disk space used by compacted history")
    defrag.epilog = (
        "It modifies a rusd data directory in place. For an etcd data directory, it only prints a warning, "
        "and exits with status 0."
    )
    defrag.add_argument(
        "--data-dir", metavar="FOLDER", required=True, help="data directory of the stopped member"
    )
    defrag.add_argument(
        "--wal-dir",
        metavar="FOLDER",
        default="",
        help="write-ahead log directory, if the server had a --wal-dir (default: in the data directory)",
    )
    wal = commands.add_parser("wal", help="inspect the write-ahead log")
    logs = wal.add_subparsers(title="commands", metavar="COMMAND", required=True)
    dump = _command(logs, "dump", _dump_log, "print rusd's write-ahead log in readable form")
    dump.add_argument("directory", metavar="FOLDER", help="a member's --data-dir or --wal-dir")
    _command(commands, "version", _version, "show the version")
    completion = commands.add_parser("completion", help="print a completion script for bash, zsh or fish")
    completion.set_defaults(run=_completion)
    describe_completion(completion, "rusdutl")
    return parser


def _command(
    commands: argparse._SubParsersAction[_Parser],
    name: str,
    run: Callable[[argparse.Namespace], Iterable[str]],
    description: str,
) -> argparse.ArgumentParser:
    parser = commands.add_parser(
        name, help=description, description=f"{description[0].upper()}{description[1:]}."
    )
    parser.set_defaults(run=run)
    _add_common_flags(parser, timeout=argparse.SUPPRESS, write_out=argparse.SUPPRESS)
    return parser


def _add_common_flags(parser: argparse.ArgumentParser, *, timeout: object, write_out: object) -> None:
    formats = parser.add_argument(
        "-w",
        "--write-out",
        metavar="FORMAT",
        default=write_out,
        help="how 'snapshot status' and 'hashkv' print their result: simple, table, json or fields "
        "(default: simple)",
    )
    offer(formats, lambda: ["simple", "table", "json", "fields"])
    parser.add_argument(
        "--timeout",
        type=seconds,
        metavar="TIME",
        default=timeout,
        help="how long to wait, such as 30, 30s or 5m, if etcd is using the file, or if rusd is using the "
        "directory that `defrag` needs; 0 waits forever (default: 10s)",
    )


def _add_restore(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("filename", metavar="FILE", help=FILE_HELP)
    add(
        "--data-dir",
        metavar="FOLDER",
        default="",
        help="new data directory; it must be empty or not exist yet; NAME is the value of --name (default: "
        "NAME.etcd)",
    )
    add(
        "--wal-dir",
        metavar="FOLDER",
        default="",
        help="new directory for the log; it must not exist yet (default: in the data directory)",
    )
    add("--name", default="default", help="name of this member (default: default)")
    add(
        "--initial-cluster",
        metavar="NAME=URL,...",
        default="default=http://localhost:2380",
        help="names and peer URLs of all members (default: NAME=http://localhost:2380)",
    )
    add(
        "--initial-cluster-token",
        metavar="TEXT",
        default="etcd-cluster",
        help="any string; it distinguishes clusters that have the same URLs",
    )
    add(
        "--initial-advertise-peer-urls",
        metavar="URLS",
        default="http://localhost:2380",
        help="comma-separated peer URLs of this member; they must match its URLs in --initial-cluster "
        "(default: http://localhost:2380)",
    )
    add(
        "--skip-hash-check",
        action="store_true",
        help="don't check the hash; this accepts a file that was copied from a data directory, but also a "
        "damaged file",
    )
    add(
        "--bump-revision",
        type=_integer,
        default=0,
        metavar="N",
        help="add N to the revision, so that clients never see it decrease; it requires --mark-compacted "
        "(default: 0)",
    )
    add(
        "--mark-compacted",
        action="store_true",
        help="treat all earlier revisions as compacted, so that watchers reread the data; it requires "
        "--bump-revision",
    )
    add(
        "--initial-memory-map-size",
        metavar="N",
        help="no effect, because rusd doesn't map its data into memory",
    )


def _integer(text: str) -> int:
    """Parse an integer like Go's flag package, in which both 0x10 and 020 mean 16."""
    try:
        return int(text, 8 if re.fullmatch(r"[+-]?0\d+", text) else 0)
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number") from None
