"""Writes JUnit XML, which CI systems show as a list of tests."""

import os
from xml.etree.ElementTree import Element, SubElement, indent, tostring

from rusd.base.printable import printable
from rusd.base.private_files import write_private

_TOTALS = {"tests": "testcase", "failures": "failure", "errors": "error", "skipped": "skipped"}
"""Maps each attribute of a suite to the tag that it counts."""


def add_element(parent: Element, tag: str, text: str = "", **attributes: str) -> Element:
    """Add a child element.  XML doesn't allow control characters or surrogates, so they are escaped."""
    element = SubElement(parent, tag, {name: printable(value) for name, value in attributes.items()})
    element.text = "\n".join(map(printable, text.split("\n")))
    return element


def write_suite(path: str | os.PathLike[str], suite: Element) -> None:
    """Add the totals to a ``testsuite`` element, and write it to ``path``.  Raises :class:`OSError`."""
    for attribute, tag in _TOTALS.items():
        suite.set(attribute, str(len(suite.findall(f".//{tag}"))))
    root = Element("testsuites")
    root.append(suite)
    indent(root)
    write_private(path, tostring(root, encoding="utf-8", xml_declaration=True) + b"\n")
