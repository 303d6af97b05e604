"""Follows the verbose output of a Go test program, with or without Ginkgo.  Sans-IO."""

from __future__ import annotations

import re

import attrs

_COLOUR = re.compile(r"\x1b\[[0-9;]*m")
_GO_BEGINS = re.compile(r"=== (?:RUN|CONT|NAME) +(\S+)$")
_GO_FAILS = re.compile(r"--- FAIL: (\S+) \(")
_SPEC_FOLLOWS = re.compile(r"-{30}$|Will run \d+ of \d+ specs")
_SPEC_SOURCE = re.compile(r"\S.*\.go:\d+$")
_SPEC_FAILS = re.compile(r"•[!.… ]*(\[(FAILED|PANICKED|TIMEDOUT|ABORTED|INTERRUPTED)|Failure|Panic|Timeout)")
_SPEC_ENDS = re.compile(r"•|[SP]+( \[|$)|Ran \d+ of|Summarizing \d|Progress Report")
_NO_SPEC = re.compile(r"\[\w*(Suite|DeferCleanup)")
_LABELS = re.compile(r" \[[^]]*\]$")
_NUMBER = re.compile(r" \(#\d+\)$")
_LOG = re.compile(r"\{|\d\.\d+e\+09|.*\d\d:\d\d:\d\d")
_PANIC = re.compile(r"Observed a panic.*?(nil pointer dereference|out of range|nil map|interface conversion)")
_MOCK = re.compile(r"Unexpected call to|missing call\(s\) to|\bmock: ")
_NAME_LINES = 3


@attrs.define
class Report:
    """What the output says about one test."""

    has_failed: bool = False
    is_checked_later: bool = False
    """Whether the failure is that of a later test, which writes nothing and checks this one's objects."""
    panic: str = ""
    """Why a controller has panicked."""
    has_upset_mock: bool = False
    """Whether a mock has refused a call, which can end the controller's goroutine."""


class Output:
    """The ``tests`` so far.  ``current`` is the one that runs, or "" while the suite is set up."""

    def __init__(self) -> None:
        self.tests: dict[str, Report] = {}
        self.current = ""
        self._function = ""  # the test of Go, which may run Ginkgo's specs
        self._is_in_ginkgo = False
        self._heading: list[str] | None = None  # the lines that may become the name of a spec
        self._rest = b""

    def feed(self, data: bytes) -> None:
        """Read more of the output."""
        *lines, self._rest = (self._rest + data).split(b"\n")
        for line in lines:
            self._read(plain_text(line).strip())

    def end(self) -> None:
        """Note that the program has ended.  A test that is still running has crashed, or was killed."""
        if self.current:
            self.tests[self.current].has_failed = True

    def _read(self, line: str) -> None:
        report = self.tests.get(self.current, Report())
        if found := _PANIC.search(line):
            report.panic = found[1]
        report.has_upset_mock |= bool(_MOCK.search(line))
        if found := _GO_BEGINS.search(line):
            if not (self._is_in_ginkgo and found[1] == self._function):
                self._is_in_ginkgo = False
                self.current = self._function = found[1]
                self.tests.setdefault(self.current, Report())
        elif found := _GO_FAILS.match(line):
            self.tests.get(found[1], Report()).has_failed = True
            self.tests.get(found[1].rpartition("/")[0], Report()).has_failed = False  # its subtest has failed
        elif line in ("PASS", "FAIL"):
            self.current = ""
        elif line.startswith("Running Suite: "):
            self._is_in_ginkgo, self.current = True, ""
            self.tests.pop(self._function, None)
        elif self._is_in_ginkgo and line:
            report.has_failed |= bool(_SPEC_FAILS.match(line))
            self._read_heading(line)

    def _read_heading(self, line: str) -> None:
        """Ginkgo begins a spec with a rule, its name on one or two lines, and its place in the source."""
        if _SPEC_FOLLOWS.search(line):
            self._heading = []
        elif self._heading is None or _LOG.match(line):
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
        namesakes = sum(_NUMBER.sub("", name) == text for name in self.tests)
        self.current = f"{text} (#{namesakes + 1})" if namesakes else text
        self.tests[self.current] = Report()


def plain_text(output: bytes) -> str:
    """Return output without its colours."""
    return _COLOUR.sub("", output.decode(errors="replace"))


def focus_on(test: str) -> str:
    """Return the flag that selects a test."""
    if test.startswith("Test") and " " not in test:
        return "-test.run=" + "/".join(f"^{re.escape(part)}$" for part in test.split("/"))
    words = _LABELS.sub("", _NUMBER.sub("", test)).split()
    return "-ginkgo.focus=" + r"\s+".join(map(re.escape, words)) + r"\s*(\[.*)?$"
