"""Extracts the error message from tests that fail even without faults, for use in the summary line."""

import re
import shutil
from collections.abc import Sequence

from rusd.explore.options import ProgramError, output_lines

GET_API_SERVER = (
    "envtest needs kube-apiserver in the $KUBEBUILDER_ASSETS folder. To get it, run "
    "`export KUBEBUILDER_ASSETS=$(setup-envtest use -p path)`, or install kubernetes-server from conda-forge."
)
API_SERVER_ERROR = re.compile(r'(?:"command failed" err="|^Error: )(.*?)"?$', re.MULTILINE)
"""Matches the error that kube-apiserver prints before it exits."""

_ERRORS = (
    r"(?:Unexpected error|but got an error):\n\s*<.*?>:\s+([^\s{].*)",  # Gomega
    r'Unexpected error:\n.*>: \{\n\s*(?:msg|s): "(.+)",',  # older versions of Gomega
    r"Received unexpected error:\s+(.+)",  # testify
    r"^panic: (.+)",
    r"^(\S+\.go:\d+:\d+: .+)",  # the compiler
    r"\[(?:FAILED|PANICKED)\] (?!in \[|\[)((?s:.+?))(?:\n\s*In \[|\Z)",  # Ginkgo
)
"""Patterns for error messages, most specific first."""
_SUMMARY = re.compile(
    r"(FAIL|PASS|ok|\?|exit status|coverage:|---|===|g?make(\[\d+\])?: (\*+ \[.*|Leaving))(\s|$)"
)
_NOT_STARTED = re.compile(
    r'(?:fork/exec |exec: ")([^":\n]*kube-apiserver)"?: (?:no such file|executable file not)'
)
_MAX_LENGTH = 500


def known_error(lines: Sequence[str]) -> str:
    """Return the error message printed by Go or by a known test library, or ""."""
    matches = (re.search(pattern, "\n".join(lines), re.MULTILINE) for pattern in _ERRORS)
    return next((found[1] for found in matches if found), "")


def quoting(headline: str, error: str, source: str = "The output") -> str:
    """Return ``headline`` followed by the quoted ``error``, all on one line.

    ``source`` names what printed the error.  A long error is shortened in the middle.
    """
    words = " ".join(error.split())
    if len(words) > _MAX_LENGTH:  # Go puts the cause at the end
        words = f"{words[: _MAX_LENGTH // 2]}…{words[-_MAX_LENGTH // 2 :]}"
    return f'{headline}. {source} says: "{words}"' if words else headline


def failure(headline: str, lines: Sequence[str], api_server_log: Sequence[str] = ()) -> ProgramError:
    """Build the exception for tests that could not run, given the lines that they printed.

    The exception suggests a fix only if the cause has been verified.
    """
    output = output_lines("tests", lines)
    if found := API_SERVER_ERROR.search("\n".join(api_server_log)):
        return ProgramError(quoting(headline, found[1].replace('\\"', '"'), "kube-apiserver"), output)
    last = next((line for line in reversed(lines) if not _SUMMARY.match(line.strip())), "")
    program = _NOT_STARTED.search("\n".join(lines))
    advice = GET_API_SERVER if program and not shutil.which(program[1]) else ""
    return ProgramError(quoting(headline, known_error(lines) or last), output, advice)
