"""Scripts avoid what is known to fail on macOS, which has bash 3.2 as ``/bin/sh``, and BSD's tools."""

import re

import pytest

from rusd.vendoring.pins import Pin
from rusd.vendoring.script import SCRIPT, server_files
from tests.support.prepare import ROOT
from tests.support.tools import program
from tests.test_linters import errors, run

pytestmark = pytest.mark.full

MISTAKES = {
    r"\$\((?:[^()]|\([^()]*\))*?\bcase\s[^()]*\sin\s[^()]*\)": "a=$(b=$(c)\ncase $0 in */*) cd .. ;; esac)",
    r"\$\([^()]*<<": "a=$(cat <<END",
    r"\becho -[neE]": "echo -n a",
    r"\bsed (-\w+ )*-\w*[irz]\b": "sed -n -i s/a/b/ file",
    r"\bsed (-n )?'[^'\n]*\\[+?|swb]": r"sed 's/a\+/b/'",
    r"\b(readlink -[fem]|stat -c|date -d|date \S*%N|grep -\w*P|head -n -|xargs -d|base64 -w)": "stat -c %u .",
    r"\b(cp|mv|rm|ln|ls|mkdir|mktemp|chmod|ps|sed|stat|cut|head|tail) --\w": "mkdir --parents a",
    r"\bfind .* -(printf|readable|writable|executable|xtype|perm /)": "find . -perm /022",
    r"(^|[;|&(]|\bexec) *(timeout|flock|setsid|shuf|tac|sha256sum|realpath) [-\d\"$]": "a && timeout 5 b",
}
"""Maps each pattern to an example."""


def mistakes(text: str) -> list[str]:
    code = re.sub(r"(?m)^ *#.*", "", text)
    return [found[0] for pattern in MISTAKES for found in re.finditer(pattern, code, re.MULTILINE)]


def test_each_mistake_is_recognized() -> None:
    assert [len(mistakes(example)) for example in MISTAKES.values()] == [1] * len(MISTAKES)


def test_scripts_and_the_code_that_writes_scripts_are_portable() -> None:
    folders = "rusd", "chaos", "examples", "scripts"
    _, names = run(ROOT, program("git"), "grep", "-lIE", r'/bin/sh|"sh", "-c"', "--", *folders)
    paths = [*names.splitlines(), "scripts/find-python", "rusd/vendoring/templates/rusd.sh"]
    assert {"chaos/shell/cluster.sh", "rusd/testing/etcdctl.py"} < set(paths)
    assert {path: found for path in paths if (found := mistakes((ROOT / path).read_text()))} == {}


def test_the_generated_script_passes_shellcheck(tmp_path) -> None:
    (tmp_path / SCRIPT).write_bytes(server_files(Pin("git+https://example.invalid/rusd@0"))[SCRIPT])
    assert errors(tmp_path, program("shellcheck"), SCRIPT) == ""
