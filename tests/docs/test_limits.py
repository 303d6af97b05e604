"""docs/reference/limits.md explains each reason for which the server ends a connection to protect itself."""

import ast
import importlib
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def reasons_in(path):
    """Yield the argument after ``ErrorCode.ENHANCE_YOUR_CALM`` in each call of a module."""
    module = importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))
    for node in ast.walk(ast.parse(path.read_text())):
        arguments = list(map(ast.unparse, node.args)) if isinstance(node, ast.Call) else []
        if "ErrorCode.ENHANCE_YOUR_CALM" in arguments:
            reason = arguments[arguments.index("ErrorCode.ENHANCE_YOUR_CALM") + 1]
            if reason != "self.engine.flood":  # only logs the reason of another call
                yield eval(reason, vars(module))


def test_the_page_lists_each_reason_for_enhance_your_calm():
    paths = [path for path in (ROOT / "rusd").rglob("*.py") if "ENHANCE_YOUR_CALM" in path.read_text()]
    page = (ROOT / "docs" / "reference" / "limits.md").read_text()
    section = page.partition("## Why a connection was closed")[2].partition("\n## ")[0]
    listed = re.findall(r"^\| `(.+?)` \|", section, re.MULTILINE)
    assert listed
    assert set(listed) == {reason for path in paths for reason in reasons_in(path)}
