"""The current members, faults, watches and leases, as the page shows them."""

import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import NamedTuple

import attrs
import trio

from rusd.control.calls import KeyRange
from rusd.control.data import Data
from rusd.control.faults import Faults
from rusd.control.outages import DOWN
from rusd.control.page.rows import MAX_KEY_BYTES, Json, caller, encode_key, encode_range
from rusd.control.readers import Reader
from rusd.control.status import Status

_WATCHES_PER_STEP = 200


class Server(NamedTuple):
    """A single server, a cluster member or the proxy."""

    faults: Faults
    data: Data
    status: Status


@attrs.frozen
class State:
    """Describes the ``servers`` that share ``faults``.

    ``has_power`` says whether they can be restarted.  Only the members of a cluster can be paused.
    """

    faults: Faults
    servers: Callable[[], list[Server]]
    has_power: bool
    is_cluster: bool

    @asynccontextmanager
    async def reader(self, timeout: float = 10.0) -> AsyncIterator[Reader]:
        """Yield a reader for the most up-to-date member.  Raises :class:`ValueError` if none responds."""
        running = [each for each in self.servers() if each.status.state in ("leader", "running")]
        if not running:
            is_paused = any(each.status.state == "paused" for each in self.servers())
            raise ValueError("the server is paused" if is_paused else "the server is not running")
        running.sort(key=lambda each: (each.status.state != "leader", each.status.is_cut_off))
        try:
            with trio.fail_after(timeout):
                readers = [await each.data.reader() for each in running]
                revisions = [(await each.revisions())[0] for each in readers] if readers[1:] else [0]
                yield readers[revisions.index(max(revisions))]
        except trio.TooSlowError:
            raise ValueError(f"the server did not respond within {timeout:g} s") from None
        except RuntimeError as error:
            raise ValueError(str(error)) from None

    def summary(self) -> Json:
        """Return the members, the active faults, and the extent of the timeline."""
        timeline, servers = self.faults.timeline, self.servers()
        faults = self.faults.describe_active()
        for server in servers:
            own = [] if server.faults is self.faults else server.faults.describe_active()
            where = f" on {server.status.name}" if servers[1:] else ""
            faults += [text + where for text in (*own, *server.status.faults)]
        has_room = len(timeline.effects) != timeline.effects.maxlen
        return {
            "now": timeline.now,
            "last": timeline.last_number,
            "dropped": timeline.last_dropped,
            "cleared": timeline.last_cleared,
            "droppedEffects": 0 if has_room else timeline.total_effects - len(timeline.effects),
            "savesValues": os.environ.get("RUSD_TIMELINE_VALUES") == "1",
            "faults": faults,
            "waiting": self.faults.describe_waiting(),
            "canRestart": self.has_power,
            "canPause": self.is_cluster,
            "delayed": self.faults.count_delayed_calls(),
            "downOutages": [each.id for each in self.faults.outages.values() if each.kind == DOWN],
            "members": [
                {"number": number, "name": status.name, "state": status.state, "isCutOff": status.is_cut_off}
                for number, (_, _, status) in enumerate(servers)
                if status.state != "removed"
            ],
        }

    async def watches(self, skip: int, limit: int) -> Json:
        """Return a page of the open watches.

        A connection's watches on the same keys are one item, and the largest items come first, because that
        is what a leak looks like.
        """
        groups: dict[object, Json] = {}
        total = 0
        for total, (watch, call) in enumerate(self.faults.watches_with_calls(), 1):
            if (group := groups.get(name := (call.member, call.peer, watch.key, watch.range_end))) is None:
                keys = encode_range(KeyRange(watch.key, watch.range_end))
                group = caller(call) | {
                    "id": watch.id,
                    "time": call.time,
                    "keys": keys,
                    "count": 0,
                    "events": 0,
                }
                groups[name] = group
            group["count"] += 1
            group["events"] += watch.events
            if not total % _WATCHES_PER_STEP:
                await trio.lowlevel.checkpoint()
        items = sorted(groups.values(), key=lambda group: group["keys"][0])
        await trio.lowlevel.checkpoint()
        items.sort(key=lambda group: -group["count"])
        return {"items": items[skip : skip + limit], "total": total, "hasMore": len(items) > skip + limit}

    async def leases(self, skip: int, limit: int) -> Json:
        """Return a page of the leases."""
        async with self.reader() as reader:
            leases, total = await reader.leases(skip, limit)
        items = [
            {
                "id": f"{lease.id:x}",
                "ttl": lease.ttl,
                "granted": lease.granted_ttl,
                "keys": [encode_key(key) for key in lease.keys if len(key) <= MAX_KEY_BYTES],
                "count": lease.key_count,
                "client": self.faults.timeline.owner_of(lease.id),
            }
            for lease in leases
        ]
        return {"items": items, "total": total, "hasMore": total > skip + limit}
