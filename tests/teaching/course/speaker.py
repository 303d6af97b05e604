"""Runs a Raft in Python as a program that speaks the protocol: ``python speaker.py raft.py``.

It shares no protocol code with the grader, so that a bug in that code can't cancel itself out.
"""

import dataclasses
import json
import random
import runpy
import sys

from rusd.teaching import course

OUTPUT, sys.stdout = sys.stdout, sys.stderr


def to_json(value):
    fields = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    return {"type": type(value).__name__} | fields if isinstance(value, course.Message) else fields


def from_json(fields):
    if "type" in fields:
        return getattr(course, fields.pop("type"))(**fields)
    if "index" in fields:
        return course.Entry(**fields)
    return course.Snapshot(**fields) if "lastIncludedIndex" in fields else fields


def write(action, **fields):
    OUTPUT.write(json.dumps({"action": action} | fields, default=to_json) + "\n")


class Host:
    def __init__(self, disk):
        self.load = lambda: disk

    def send(self, to, message):
        write("send", to=to, message=message)

    def save(self, **values):
        write("save", values=values)

    def apply(self, entry):
        write("apply", entry=entry)

    def restore(self, snapshot):
        write("restore", snapshot=snapshot)

    def answer(self, read):
        write("answer", read=read)


def main():
    raft_class, servers = runpy.run_path(sys.argv[1])["Raft"], {}
    for line in sys.stdin:
        call = json.loads(line, object_hook=from_json)
        kind, server, show = call.pop("call"), call.pop("server"), call.pop("show", False)
        call.pop("ticks", None)  # the protocol allows that, and the skeletons do the opposite
        try:
            if kind == "start":
                random.seed(call["seed"])
                servers[server] = raft_class(call["me"], call["peers"], Host(call["disk"]))
            else:
                getattr(servers[server], f"on_{kind}")(*call.values())
        except Exception as error:
            write("done", error=repr(error))
        else:
            names = (
                "role",
                "currentTerm",
                "votedFor",
                "log",
                "snapshot",
                "commitIndex",
                "nextIndex",
                "matchIndex",
            )
            write("done", state={name: getattr(servers[server], name) for name in names} if show else None)
        OUTPUT.flush()


if __name__ == "__main__":
    main()
