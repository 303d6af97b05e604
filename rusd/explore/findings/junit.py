"""The file of ``--junit``: the result in the XML format that CI systems read."""

from __future__ import annotations

import os
from pathlib import Path
from xml.etree.ElementTree import Element, SubElement, indent, tostring

from rusd.base.printable import printable
from rusd.explore.findings.result import Result
from rusd.explore.findings.summary import last_line

_NAME = "rusd explore"


def write_junit(path: str | os.PathLike[str], result: Result, error: str = "") -> None:
    """Write one test for the search, and one for each finding and each run without a verdict.

    ``error`` says why nothing could be explored.  Raises :class:`OSError`.
    """
    suite = Element("testsuite", name=_NAME, time=f"{result.seconds:.3f}")

    def add(name: str, tag: str, text: str, **attributes: str) -> None:
        case = SubElement(suite, "testcase", classname=_NAME, name=name)
        SubElement(case, tag, attributes).text = text

    if error:
        lines = list(map(printable, error.splitlines()))
        add("the search", "error", "\n".join(lines), message=lines[0])
    else:
        add("the search", "system-out", last_line(result))
    for finding in result.failures:
        add(finding.title, "failure", str(finding), message=finding.headline, type=finding.kind)
    for finding in result.warnings:
        add(finding.title, "system-out", str(finding))
    for token, reason in result.coverage.undecided:
        add(token, "skipped", "", message=reason)
    for attribute, tag in (
        ("tests", "testcase"),
        ("failures", "failure"),
        ("errors", "error"),
        ("skipped", "skipped"),
    ):
        suite.set(attribute, str(len(suite.findall(f".//{tag}"))))
    root = Element("testsuites")
    root.append(suite)
    indent(root)
    Path(path).write_bytes(tostring(root, encoding="utf-8", xml_declaration=True) + b"\n")
