"""Incrementally parses the verbose output of a Go test program, with or without Ginkgo.  Sans-IO."""

import math
import re

import attrs

from rusd.base.words import cut

_COLOUR = re.compile(r"\x1b\[[0-9;]*m")
_GO_BEGINS = re.compile(r"=== (?:RUN|CONT|NAME) +(\S+)$")
_GO_FAILS = re.compile(r"--- FAIL: (\S+) \(")
_GO_MESSAGE = re.compile(r" {4,}\S+\.go:\d+:")
_GO_LOGGER = re.compile(r'"(level|msg|ts)"[=:]|\d\d:\d\d:\d\d\.\d')
_GO_ASSERTION = re.compile(
    r"\s*(Error Trace:|Expected$|Unexpected error:$|Timed out after )"
)  # testify, Gomega
_SPEC_FOLLOWS = re.compile(r"-{30}$|Will run \d+ of \d+ specs")
_SPEC_SOURCE = re.compile(r"\S.*\.go:\d+$")
_ASSERTION_FAILS = re.compile(r"\[(FAILED|PANICKED)\] in \[")
_SPEC_FAILS = re.compile(r"•[!.… ]*(\[(FAILED|PANICKED|TIMEDOUT|ABORTED|INTERRUPTED)|Failure|Panic|Timeout)")
_SET_UP_FAILS = re.compile(r"\[\w*Suite\] \[(FAILED|PANICKED)|(Failure|Panic) \[")
_SPEC_ENDS = re.compile(r"•|[SP]+( \[|$)|Ran \d+ of|Summarizing \d|Progress Report")
_NO_SPEC = re.compile(r"\[\w*(Suite|DeferCleanup)")
_NUMBER = re.compile(r" \(#\d+\)$")
_LOG = re.compile(
    r"STEP: |\{|\d\.\d+e\+09|\W*\w{0,5}\W{0,2}(\d{4}[-/]\d\d[-/]\d\d|\d\d:\d\d:\d\d)"
    r"|(?!In \[|\[FAILED\] ).*\d\d:\d\d:\d\d\.\d"
)
_SKIPPED_IN_ORDER = "Spec skipped because an earlier spec in an ordered container failed"
_PANIC = re.compile(r"Observed a panic.*?(nil pointer dereference|out of range|nil map|interface conversion)")
_MOCK = re.compile(r"Unexpected call to|missing call\(s\) to|\bmock: ")
_NAME_LINES = 20
"""The number of lines after which the parser gives up on a spec's name, which can be a whole paragraph."""
_MESSAGE_LINES = 12
"""The number of lines that are kept of a failure message.  The ``flaky`` rule sees only these."""
_EARLIER_LINES = 3
"""The number of log lines kept before a Go test's last message, because a test may log its error first."""
_LINE_LENGTH = 200
"""The number of characters that are kept of each line of a failure message.

The ``flaky`` rule can't see the rest, and Go puts an error's cause at the end.
"""
_GO_CONTINUATION_SPACES = 8
"""The indentation that Go gives to the later lines of a test's message."""

_FRAME = re.compile(r"^(\S.*)\n\t(?:.*/)?(\S+\.go:\d+)", re.MULTILINE)
_IDLE_OR_CALLING = re.compile(r"(workqueue|priorityqueue)\.|^net/http\.", re.MULTILINE)
_SENDS_REQUEST = "rest.(*Request)."
_READS_OR_REPORTS = re.compile(r"\)\.(Get|List)\(|client-go/tools/(cache|record|events|leaderelection)\.")
_CONTROLLER_FRAME = re.compile(r"\.processNext|controller-runtime/pkg/manager\.")
_TEST_FRAME = re.compile(r"testing\.tRunner|onsi/ginkgo")
_GO_RUNTIME_PREFIXES = ("runtime.", "sync.", "time.", "internal/")


@attrs.define
class Report:
    """The result of one test, as parsed from the output."""

    has_failed: bool = False
    message: list[str] = attrs.Factory(list)
    """The test's failure message.  Ignore it if the test passed, because Go's log lines look the same."""
    failed_at: float = math.inf
    """The time at which the failure message was printed."""
    has_crashed: bool = False
    """Whether the program exited during this test, so that later tests did not run."""
    is_checked_later: bool = False
    """Whether the failure was copied from a later, read-only test that checks this test's objects."""
    panic: str = ""
    """The reason for a controller's panic, or ""."""
    has_mock_failure: bool = False
    """Whether a mock rejected a call, which can terminate the controller's goroutine."""
    blocked_at: str | None = None
    """The source line where a controller's worker was blocked, "" if none was, or None if there is no
    goroutine dump.
    """
    is_controller_writing: bool | None = None
    """Whether a goroutine dump shows that the controller sent the pending write, or None if unknown."""

    @property
    def text(self) -> str:
        """The failure message, joined into a single line."""
        return " ".join(self.message)


class GoOutputParser:
    """Parses Go test output into one :class:`Report` per test, in ``tests``.

    ``current`` is the name of the running test, or "" during suite setup.
    """

    def __init__(self) -> None:
        self.tests: dict[str, Report] = {}
        self.set_up = Report()
        """The report for code that runs outside any test."""
        self.skipped = 0
        """The number of specs that Ginkgo skipped because an earlier one failed."""
        self.current = ""
        self._function = ""  # the current Go test, which may run Ginkgo specs
        self._is_in_ginkgo = False
        self._heading: list[str] | None = None  # the lines that may become the name of a spec
        self._is_in_message = False
        self._dump: list[str] = []
        self._rest = b""

    def feed(self, data: bytes, time: float = math.inf) -> None:
        """Parse the next chunk of output.  ``time`` is the latest time at which it can have been printed."""
        *lines, self._rest = (self._rest + data).split(b"\n")
        for line in map(plain_text, lines):
            if self._dump or line.startswith("SIGQUIT: "):
                self._dump.append(line)
            else:
                self._read(line.rstrip(), self.tests.get(self.current, self.set_up), time)

    def end(self) -> None:
        """Handle the program's exit.  A test that is still running must have crashed or been killed."""
        if report := self.tests.get(self.current):
            report.has_failed = report.has_crashed = True
            if dump := "\n".join(self._dump):
                report.blocked_at = _blocked_worker(dump)
                report.is_controller_writing = _is_controller_writing(dump)

    def _read(self, indented: str, report: Report, time: float) -> None:
        line = indented.strip()
        if found := _PANIC.search(line):
            report.panic = found[1]
        self.skipped += _SKIPPED_IN_ORDER in line
        report.has_mock_failure |= bool(_MOCK.search(line))
        if found := _GO_BEGINS.search(line):
            if not (self._is_in_ginkgo and found[1] == self._function):
                self._is_in_ginkgo = self._is_in_message = False
                self.current = self._function = found[1]
                self.tests.setdefault(self.current, Report())
        elif found := _GO_FAILS.match(line):
            self.tests.get(found[1], Report()).has_failed = True
            self.tests.get(found[1].rpartition("/")[0], Report()).has_failed = False  # a subtest failed
        elif line in ("PASS", "FAIL"):
            self.current = ""
        elif line.startswith("Running Suite: "):
            self._is_in_ginkgo, self.current = True, ""
            self.tests.pop(self._function, None)
        elif indented.startswith("panic: "):
            report.message = [line[:_LINE_LENGTH]]
        elif self._is_in_ginkgo:
            self._read_spec_failure(indented, report, time)
            self._read_heading(line)
        else:
            self._read_go_message(indented, report, time)

    def _read_go_message(self, line: str, report: Report, time: float) -> None:
        """Collect a Go test's failure message.

        Prefer the first message from an assertion library, falling back to the last few messages.
        """
        if _GO_MESSAGE.match(line):
            self._is_in_message = not (
                _GO_LOGGER.search(line) or any(map(_GO_ASSERTION.match, report.message))
            )
            if self._is_in_message:
                report.message, report.failed_at = report.message[-_EARLIER_LINES:], time
        elif not line.startswith(_GO_CONTINUATION_SPACES * " "):
            self._is_in_message = False
        if self._is_in_message:
            _add_line(report, line)

    def _read_spec_failure(self, indented: str, report: Report, time: float) -> None:
        """Parse a failed Ginkgo spec: a bullet, its name, a blank line, the message, and a separator."""
        line = indented.strip()
        if _ASSERTION_FAILS.match(line):
            report.failed_at = min(report.failed_at, time)
        elif _SPEC_FAILS.match(line) or _SET_UP_FAILS.match(line):
            report.has_failed, report.failed_at = True, min(report.failed_at, time)
        elif _SPEC_FOLLOWS.search(line) or line.startswith(("Summarizing ", "Ran ")):
            self._is_in_message = False
        elif line.startswith("<< "):  # older versions repeat the spec's log up to here
            report.message.clear()
        elif not line:
            self._is_in_message |= report.has_failed and not report.message
        elif self._is_in_message and not (_LOG.match(line) or _is_error_dump(indented, report)):
            _add_line(report, indented)

    def _read_heading(self, line: str) -> None:
        """Parse a Ginkgo spec's header: a separator, its name on one or more lines, and its location."""
        if _SPEC_FOLLOWS.search(line):
            self._heading = []
        elif self._heading is None or not line or _LOG.match(line):
            pass
        elif _SPEC_ENDS.match(line) or len(self._heading) > _NAME_LINES:
            self._heading = None
        elif _SPEC_SOURCE.match(line):
            self._begin_spec(" ".join(self._heading))
            self._heading = None
        else:
            self._heading.append(line)

    def _begin_spec(self, text: str) -> None:
        if not text or _NO_SPEC.match(text):
            self.current = ""
            return
        namesakes = sum(without_number(name) == text for name in self.tests)
        self.current = f"{text} (#{namesakes + 1})" if namesakes else text
        self.tests[self.current] = Report()


def plain_text(output: bytes) -> str:
    """Decode output, and strip its ANSI colour codes."""
    return _COLOUR.sub("", output.decode(errors="replace"))


def without_number(test: str) -> str:
    """Return a spec's name without the " (#2)" suffix that distinguishes duplicate names."""
    return _NUMBER.sub("", test)


def _add_line(report: Report, line: str) -> None:
    if len(report.message) < _MESSAGE_LINES:
        report.message.append(cut(line, _LINE_LENGTH + 1))  # the ellipsis is extra
    else:
        report.message[_MESSAGE_LINES:] = [" " * _indent(report.message[-1]) + "…"]


def _is_error_dump(line: str, report: Report) -> bool:
    """Return whether ``line`` is one of the thirty or so field lines that Gomega prints for an API error."""
    errors = [each for each in report.message if "errors.StatusError" in each]
    return bool(errors) and (_indent(line) > _indent(errors[-1]) or line.strip() in ("{", "}"))


def _indent(line: str) -> int:
    return len(line) - len(line.lstrip())


def _blocked_worker(dump: str) -> str:
    """Return the source line where a controller's worker is blocked in a goroutine ``dump``, or "".

    Workers that are waiting for work or for a response don't count.  Both controller-runtime and client-go's
    sample controller name the worker loop ``processNextWorkItem``.
    """
    for stack in dump.split("\n\n"):
        if ".processNext" in stack and not _IDLE_OR_CALLING.search(stack):
            return next(
                (line for name, line in _FRAME.findall(stack) if not name.startswith(_GO_RUNTIME_PREFIXES)),
                "",
            )
    return ""


def _is_controller_writing(dump: str) -> bool | None:
    """Return whether all in-flight writes in a goroutine ``dump`` come from a manager or its workers.

    Return None if the dump is inconclusive.  Example: the write comes from an errgroup goroutine, which
    either the test or the controller could have started.
    """
    stacks = [each for each in dump.split("\n\n") if _SENDS_REQUEST in each]
    writers = [each for each in stacks if not _READS_OR_REPORTS.search(each)]
    others = [each for each in writers if not _CONTROLLER_FRAME.search(each)]
    if writers and not others:
        return True
    return False if any(map(_TEST_FRAME.search, others)) else None
