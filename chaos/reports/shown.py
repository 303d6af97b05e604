"""A common view of workload operations and application calls, for the report and the recording."""

import attrs

from rusd.teaching.events.requests import describe_request, shorten

from ..clients.client import CALL_SECONDS
from ..clients.translate import to_message
from ..history import Call, History, Load, Operation
from ..model import Answer, Grant, KeepAlive, Revoke


@attrs.frozen
class Shown:
    """A request as it is displayed in the report and the recording.

    ``client`` is the label of its row.  ``ended`` is its end time, which is set even if there was no
    response.
    """

    record: Operation | Call
    client: str
    ended: float

    @property
    def name(self) -> str:
        return f"{'call' if isinstance(self.record, Call) else 'operation'} {self.record.id}"

    @property
    def is_stream(self) -> bool:
        return isinstance(self.record, Call) and self.record.is_stream

    @property
    def method(self) -> str:
        if isinstance(self.record, Call):
            return self.record.method
        return to_message(self.record.request)[0].rpartition(".")[2]

    @property
    def text(self) -> str:
        """The client's request as text."""
        if isinstance(self.record, Call):
            return self.record.text
        match self.record.request:
            case Grant(lease, ttl):
                return f"grant lease {lease:x} with a TTL of {ttl} s"
            case KeepAlive(lease):
                return f"renew lease {lease:x}"
            case Revoke(lease):
                return f"revoke lease {lease:x}"
        return describe_request(to_message(self.record.request)[1])

    @property
    def answer(self) -> str:
        """The response or the error, as text."""
        if isinstance(self.record, Call):
            return self.record.answer
        return self.record.error if self.record.answer is None else _describe_answer(self.record.answer)


def requests_of(history: History) -> list[Shown]:
    """Return the requests to show in the HTML pages, earliest first."""
    if history.has_application:
        calls = sorted(history.of(Call), key=lambda call: call.invoked)
        return [
            Shown(call, f"{'streams' if call.is_stream else 'calls'} to n{call.member}", call.ended)
            for call in calls
        ]
    shown = []
    next_sent_at: dict[int, float] = {}
    over = max((load.ended for load in history.of(Load)), default=0.0)
    for one in sorted(history.operations, key=lambda one: one.invoked, reverse=True):
        # An unanswered request is shown as ending when its client sent the next one.
        timeout = one.invoked + CALL_SECONDS
        given_up = next_sent_at.get(one.process, over if one.invoked < over < timeout else timeout)
        shown.append(Shown(one, f"{one.workload} {one.process}", one.returned or given_up))
        next_sent_at[one.process] = one.invoked
    return shown[::-1]


def _describe_answer(answer: Answer) -> str:
    texts = [f"TTL {answer.ttl} s"] if answer.ttl else []
    for result in answer.results:
        if isinstance(result, int):
            texts.append(f"{result} deleted")
        elif result is not None:
            found = [f"{shorten(each.key.encode())}={shorten(each.value.encode())}" for each in result[:3]]
            texts.append(", ".join(found) + " …" * (len(result) > 3) if found else "no such key")
    return f"{'; '.join(texts)} (revision {answer.revision})" if texts else f"revision {answer.revision}"
