"""The error message that the explorer prints when tests fail without a fault."""

from pathlib import Path

import pytest

from rusd.explore.envtest.errors import failure, known_error
from rusd.explore.envtest.suite import SuiteCommand
from rusd.explore.options import ProgramError

NO_CRDS = "unable to install CRDs onto control plane: stat ../crds: no such file or directory"
SUMMARY = """
--- FAIL: TestAll (1.00s)
FAIL
exit status 1
FAIL\texample.com/app\t1.1s
ok  \texample.com/other\t0.1s
make: *** [Makefile:9: test] Error 1"""


@pytest.mark.parametrize(
    "output",
    [
        "starting\n%s",
        "panic: %s\ngoroutine 1 [running]:\nmain.main()",
        "  [FAILED] Unexpected error:\n      <*fmt.wrapError | 0xc0>: \n      %s\n      {\n  occurred",
        "  [FAILED] in [BeforeSuite]\n[BeforeSuite] [FAILED] [1 seconds]\n  [FAILED] %s\n  In [Before",
        '  Unexpected error:\n      <*fmt.wrapError | 0xc0>: {\n          msg: "%s",\n  occurred',
        "\tError:  \tReceived unexpected error:\n\t  \t%s\n\tTest: TestAll",
    ],
    ids=["log", "panic", "Gomega", "Ginkgo", "old Gomega", "testify"],
)
def test_the_real_error_is_quoted_without_advice(output: str) -> None:
    error = failure("no test started", (output % NO_CRDS + SUMMARY).splitlines())
    assert (error.headline, error.advice) == (f'no test started. The output says: "{NO_CRDS}"', "")


def test_the_compilers_first_error_is_quoted() -> None:
    assert known_error(["# app", "./a.go:1:2: undefined: x", "./a.go:3:4: too many errors"]).endswith(": x")


def test_only_a_missing_api_server_gets_the_advice_to_install_it(tmp_path: Path) -> None:
    lines = [
        f"failed to start the controlplane: fork/exec {tmp_path}/kube-apiserver: no such file or directory"
    ]
    assert "setup-envtest" in failure("", lines).advice
    (tmp_path / "kube-apiserver").touch(0o700)  # the error is the same if its interpreter is missing
    assert not failure("", lines).advice


@pytest.mark.full
async def test_the_api_servers_error_is_quoted_if_it_exits(tmp_path: Path) -> None:
    command = """
        touch "$TMPDIR/1.steps"
        [ "$KUBEBUILDER_ATTACH_CONTROL_PLANE_OUTPUT" ] && echo 'E1 "command failed" err="no default routes"'
        echo timeout waiting for process kube-apiserver to start successfully
        exit 1
    """
    with pytest.raises(ProgramError) as caught:
        await SuiteCommand(command, tmp_path).find_packages()
    assert caught.value.headline.endswith('kube-apiserver says: "no default routes"')
    assert not caught.value.advice
