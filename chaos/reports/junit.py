"""Write the results as JUnit XML for CI systems (``--junit``)."""

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from xml.etree.ElementTree import Element

from rusd.base.junit import add_element, write_suite

from ..history import ACCEPTED, HELD, LEFT_OUT, NOT_REACHED, VIOLATED, Played

_NAME = "rusd chaos"
_TAGS = {
    HELD: "system-out",
    VIOLATED: "failure",
    ACCEPTED: "skipped",
    NOT_REACHED: "skipped",
    LEFT_OUT: "skipped",
}


def write_junit(path: Path, results: Sequence[Played], folder: Path, error: str = "") -> None:
    """Write one test for each result.  Their reports are in ``folder``.

    ``error`` says why the run has no verdict.  Raises :class:`OSError`.
    """
    suite = Element("testsuite", name=_NAME, time=f"{sum(one.seconds for one in results):.3f}")
    if version := next((one.version for one in results if one.version), ""):
        add_element(add_element(suite, "properties"), "property", name="server", value=version)
    uses: Counter[str] = Counter()

    def add(name: str, seconds: float, tag: str, text: str) -> Element:
        uses[name] += 1
        if uses[name] > 1:  # two files can use the same name, and GitLab ignores duplicates
            name = f"{name} ({uses[name]})"
        case = add_element(suite, "testcase", classname=_NAME, name=name, time=f"{seconds:.3f}")
        attributes = {} if tag == _TAGS[HELD] else {"message": text.partition("\n")[0]}
        return add_element(case, tag, text, **attributes)

    for one in results:
        links = f"\nreport: {folder / one.report}\nagain:  {one.command}" if one.report else ""
        server = f"\nserver: {version}" if version else ""  # few CI systems show properties
        content = add(one.name, one.seconds, _TAGS[one.outcome], one.summary + server + links)
        if one.rule:
            content.set("type", one.rule)
    if error:
        add("the run", 0.0, "error", error)
    write_suite(path, suite)
