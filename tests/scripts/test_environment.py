"""``scripts/serve`` and ``scripts/test`` on machines where something is missing.

A fake Python records how it is called, so that nothing is downloaded.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent.parent
TOOLS = ("cat", "dirname", "env", "mkdir", "sh")


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A checkout without a ``.venv``, with only the files that the scripts read."""
    there = tmp_path / "a checkout"
    there.mkdir()
    shutil.copytree(ROOT / "scripts", there / "scripts", ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("setup.cfg", "setup.py", "pyproject.toml"):
        shutil.copy(ROOT / name, there)
    return there


@pytest.fixture
def programs(tmp_path: Path) -> Path:
    """A folder to use as the whole PATH.  It has no Python."""
    folder = tmp_path / "bin"
    folder.mkdir()
    for tool in TOOLS:
        found = shutil.which(tool)
        assert found is not None
        (folder / tool).symlink_to(found)
    return folder


def script(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)


def serve(
    checkout: Path,
    programs: Path,
    *arguments: str,
    cwd: Path | None = None,
    script: str = "serve",
    **variables: str,
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [str(checkout / "scripts" / script), *arguments],
        env={"PATH": str(programs), "PYTHONDONTWRITEBYTECODE": "1", **variables},
        cwd=cwd,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )


PYTHON_THAT_INSTALLS = f"""#!/bin/sh
# Makes environments whose Python is this script, and whose pip installs a server that prints its arguments.
case "$*" in
*"-m venv"*)
    for folder; do :; done
    /bin/rm -rf "$folder"; mkdir -p "$folder/bin" "$folder/lib/python3.15"
    cat "$0" > "$folder/bin/python"
    # pip writes its commands with two first lines like these if the path has spaces.
    printf '#!/bin/sh\\nexec "%s" "$0" "$@"\\n' "$folder/bin/python" > "$folder/bin/pip"
    /bin/chmod +x "$folder/bin/python" ;;
*"-m pip wheel"*)
    for folder; do case "$folder" in --wheel-dir=*) wheels=${{folder#--wheel-dir=}} ;; esac; done
    mkdir -p "$wheels" && cd "$folder" && exec {sys.executable} -m zipfile -c "$wheels/rusd.whl" setup.py ;;
*"-m pip"*)
    [ -z "${{FAIL:-}}" ] || {{ echo "no network" >&2; exit 1; }}
    [ -z "${{HANG:-}}" ] || {{ trap '' INT; echo "downloading" >&2; /bin/sleep 150; }}
    echo installed >> "$COUNT"
    here=$(dirname "$0")
    printf '#!/bin/sh\\npwd\\necho "$@"\\n' > "$here/rusd"; /bin/chmod +x "$here/rusd" ;;
*"-m ensurepip"*) echo > "$(dirname "$0")/pip" ;;
*"import pip"*) [ -e "$(dirname "$0")/pip" ] ;;
*"import sys; "*) exit 0 ;;
*) exec {sys.executable} "$@" ;;
esac
"""


@pytest.fixture
def installing(programs: Path, tmp_path: Path) -> dict[str, str]:
    """Install the fake Python, and return the environment variables that it needs."""
    stand_in = tmp_path / "stand-in"
    script(stand_in, PYTHON_THAT_INSTALLS)
    (programs / "python3").symlink_to(stand_in)
    wrapper = tmp_path / "sitecustomize.py"  # so that environment.py calls the stand-in, too
    wrapper.write_text(f"import sys\nsys.executable = {str(stand_in)!r}\n")
    return {"COUNT": str(tmp_path / "count"), "PYTHONPATH": str(tmp_path)}


def test_no_python(checkout: Path, programs: Path) -> None:
    done = serve(checkout, programs)
    assert done.returncode == 1
    assert "Python 3.15 or newer" in done.stderr
    assert "uv python install 3.15" in done.stderr


def test_an_old_python_is_refused_by_name(checkout: Path, programs: Path) -> None:
    script(programs / "python3", '#!/bin/sh\n[ "$1" = --version ] && echo Python 3.9.2 && exit\nexit 1\n')
    done = serve(checkout, programs)
    assert done.returncode == 1
    assert "python3 is Python 3.9.2" in done.stderr


def test_a_newer_python_next_to_an_old_one_is_found(
    checkout: Path, programs: Path, installing: dict[str, str]
) -> None:
    (programs / "python3").rename(programs / "python3.15")
    script(programs / "python3", "#!/bin/sh\nexit 1\n")
    assert serve(checkout, programs, "--version", **installing).stdout.endswith("--version\n")


def test_without_venv_the_package_to_install_is_named(checkout: Path, programs: Path, tmp_path: Path) -> None:
    (programs / "python3").symlink_to(sys.executable)
    # As on a Debian without python3-venv: venv is there, ensurepip is not.
    (tmp_path / "sitecustomize.py").write_text("import sys\nsys.modules['ensurepip'] = None\n")
    done = serve(checkout, programs, PYTHONPATH=str(tmp_path))
    assert done.returncode == 1
    assert f"apt install python{sys.version_info.major}.{sys.version_info.minor}-venv" in done.stderr
    assert not (checkout / ".venv").exists()


def test_arguments_and_the_working_directory_are_the_callers(
    checkout: Path, programs: Path, installing: dict[str, str], tmp_path: Path
) -> None:
    done = serve(checkout, programs, "--data-dir", "here", cwd=tmp_path, **installing)
    assert done.stdout == f"{tmp_path}\n--data-dir here\n"


def test_the_source_gets_bytecode_even_if_python_is_told_to_write_none_and_a_file_is_broken(
    checkout: Path, programs: Path, installing: dict[str, str]
) -> None:
    script(checkout / "rusd" / "broken.py", "half a line (")
    script(checkout / "rusd" / "cli.py", "")
    assert serve(checkout, programs, **installing).returncode == 0
    assert list(checkout.glob("rusd/__pycache__/cli.*.pyc"))


def test_it_installs_once_and_again_when_requirements_change(
    checkout: Path, programs: Path, installing: dict[str, str]
) -> None:
    def installations() -> int:
        done = serve(checkout, programs, **installing)
        assert done.returncode == 0, done.stderr
        return Path(installing["COUNT"]).read_text().count("installed")

    assert [installations(), installations()] == [1, 1]
    (checkout / ".venv" / "tool").write_text("installed by the user")
    with (checkout / "setup.cfg").open("a") as file:
        file.write("# another requirement\n")
    assert [installations(), installations()] == [2, 2]
    assert (checkout / ".venv" / "tool").exists()


def test_it_installs_again_when_its_python_is_gone(
    checkout: Path, programs: Path, installing: dict[str, str]
) -> None:
    assert serve(checkout, programs, **installing).returncode == 0
    python = checkout / ".venv" / "bin" / "python"
    python.unlink()  # as after the Python that .venv links to was uninstalled
    assert serve(checkout, programs, **installing).returncode == 0
    assert python.exists()


def test_an_environment_without_pip_is_kept(
    checkout: Path, programs: Path, installing: dict[str, str], tmp_path: Path
) -> None:
    environment = checkout / ".venv"  # as uv makes them
    script(environment / "bin" / "python", (tmp_path / "stand-in").read_text())
    (environment / "tool").write_text("installed by the user")
    assert serve(checkout, programs, **installing).returncode == 0
    assert (environment / "tool").exists()


def test_an_environment_is_the_same_behind_a_symbolic_link(
    checkout: Path, programs: Path, installing: dict[str, str], tmp_path: Path
) -> None:
    (tmp_path / "link").symlink_to(checkout)
    environment = checkout / ".venv"
    script(environment / "bin" / "python", (tmp_path / "stand-in").read_text())
    (environment / "bin" / "pip").write_text(f"#!{tmp_path}/link/.venv/bin/python3\n")
    (environment / "tool").write_text("installed by the user")
    assert serve(checkout, programs, **installing).returncode == 0
    assert (environment / "tool").exists()


def test_an_environment_that_was_moved_is_recreated(
    checkout: Path, programs: Path, installing: dict[str, str], tmp_path: Path
) -> None:
    assert serve(checkout, programs, **installing).returncode == 0
    moved = checkout.rename(tmp_path / "elsewhere")
    (moved / ".venv" / "tool").write_text("with the old path of its Python")
    assert serve(moved, programs, **installing).returncode == 0
    assert not (moved / ".venv" / "tool").exists()


def test_a_file_that_cannot_be_changed_is_reported_in_one_line(
    checkout: Path, programs: Path, installing: dict[str, str]
) -> None:
    (checkout / ".venv" / "rusd-installed.json").mkdir(parents=True)
    done = serve(checkout, programs, **installing)
    assert done.returncode == 1
    assert "rusd could not be installed: " in done.stderr
    assert "Traceback" not in done.stderr


def test_a_failed_installation_leaves_nothing_and_can_be_tried_again(
    checkout: Path, programs: Path, installing: dict[str, str]
) -> None:
    done = serve(checkout, programs, FAIL="yes", **installing)
    assert done.returncode == 1
    assert "no network" in done.stderr
    assert "could not be installed" in done.stderr
    assert not (checkout / ".venv").exists()
    assert serve(checkout, programs, **installing).returncode == 0


def test_an_interrupted_installation_is_finished(
    checkout: Path, programs: Path, installing: dict[str, str]
) -> None:
    # As after kill -9 while the environment was being created.
    (checkout / ".venv" / "bin").mkdir(parents=True)
    assert serve(checkout, programs, **installing).returncode == 0
    record = json.loads((checkout / ".venv" / "rusd-installed.json").read_text())
    assert record["extras"] == []


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interruption_stops_the_installation_and_leaves_nothing(
    number: int, checkout: Path, programs: Path, installing: dict[str, str]
) -> None:
    process = subprocess.Popen(
        [str(checkout / "scripts" / "serve")],
        env={"PATH": str(programs), "PYTHONDONTWRITEBYTECODE": "1", "HANG": "yes", **installing},
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )
    assert process.stderr is not None
    with process:
        while process.stderr.readline() != "downloading\n":
            assert process.poll() is None
        os.killpg(process.pid, number)  # as the terminal does after Ctrl-C
        # The stream ends when no process is left that could write to it.
        assert "Traceback" not in process.communicate(timeout=120)[1]
    assert process.returncode != 0
    assert not (checkout / ".venv").exists()


def test_an_interruption_at_the_start_of_a_command_stops_it_too(
    checkout: Path, programs: Path, installing: dict[str, str]
) -> None:
    with Path(installing["PYTHONPATH"], "sitecustomize.py").open("a") as customization:
        customization.write(
            "import os, signal, subprocess\n"
            "class Popen(subprocess.Popen):\n"
            "    def __init__(self, command, **options):\n"
            "        super().__init__(command, **options)\n"
            "        if 'pip' in command: os.kill(os.getpid(), signal.SIGINT)\n"
            "subprocess.Popen = Popen\n"
        )
    done = serve(checkout, programs, HANG="yes", **installing)  # returns when no process is left
    assert done.returncode == 130
    assert not (checkout / ".venv").exists()


@pytest.mark.parametrize(
    ("command", "module"),
    [("environment.py", "hashlib"), ("compiled.py", "hashlib"), ("compiled.py build", "tempfile")],
)
def test_ctrl_c_during_an_import_prints_nothing(
    command: str, module: str, checkout: Path, tmp_path: Path
) -> None:
    (tmp_path / "sitecustomize.py").write_text(
        "import signal, sys\n"
        f"if {module!r} in sys.modules: sys.exit('already imported')\n"
        f"sys.addaudithook(lambda event, args: event == 'import' and args[0] == {module!r}"
        " and signal.raise_signal(signal.SIGINT))\n"
    )
    done = subprocess.run(
        [sys.executable, *command.split()],
        cwd=checkout / "scripts",
        env={"PYTHONPATH": str(tmp_path)},
        capture_output=True,
        check=False,
    )
    assert done.stderr == b""
    assert done.returncode in (130, -signal.SIGINT)


def test_python_can_be_named_by_a_path_with_spaces(
    checkout: Path, programs: Path, installing: dict[str, str], tmp_path: Path
) -> None:
    (tmp_path / "my tools").mkdir()
    named = (programs / "python3").rename(tmp_path / "my tools" / "python")
    assert serve(checkout, programs, PYTHON=str(named), **installing).returncode == 0


def test_members_started_together_install_once(
    checkout: Path, programs: Path, installing: dict[str, str]
) -> None:
    environment = {"PATH": str(programs), "PYTHONDONTWRITEBYTECODE": "1", **installing}
    command = [str(checkout / "scripts" / "serve")]
    members = [
        subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        for _ in range(3)
    ]
    assert [member.wait(120) for member in members] == [0, 0, 0]
    assert Path(installing["COUNT"]).read_text() == "installed\n"
    assert os.access(checkout / ".venv" / "bin" / "rusd", os.X_OK)


def test_the_compiled_build_serves_until_the_source_changes(
    checkout: Path, programs: Path, installing: dict[str, str], tmp_path: Path
) -> None:
    # pip is a stand-in, so neither a compiler nor Python's headers are needed.
    with (tmp_path / "sitecustomize.py").open("a") as file:
        file.write(f"import sysconfig\nsysconfig.get_config_vars()['installed_base'] = {str(tmp_path)!r}\n")
        file.write("sysconfig.get_config_vars()['INCLUDEPY'] = '/where/python/was/built'\n")
    for name in ("rusd", "chaos", "etcdpb", "rusdtest"):
        (checkout / name).mkdir()
    for name in ("README.md", "LICENSE"):
        (checkout / name).touch()
    headers = Path(sysconfig.get_path("include", vars={"installed_base": str(tmp_path)}))
    headers.mkdir(parents=True)
    (headers / "Python.h").touch()
    assert serve(checkout, programs, **installing).returncode == 0
    script(checkout / ".venv" / "bin" / "rusd", '#!/bin/sh\necho "$PYTHONPATH"\n')
    built = serve(checkout, programs, script="build", CC="sh", **installing)
    assert built.returncode == 0, built.stderr
    (folder,) = (checkout / ".venv" / "rusd-compiled").iterdir()
    assert list(folder.glob("__pycache__/setup.*.pyc"))
    assert serve(checkout, programs, **installing).stdout == f"{folder}:{tmp_path}\n"
    script(checkout / "rusd" / "new.py", "a change")
    assert serve(checkout, programs, **installing).stdout == f"{tmp_path}\n"


def test_without_a_compiler_the_packages_to_install_are_named(
    checkout: Path, programs: Path, installing: dict[str, str]
) -> None:
    done = serve(checkout, programs, script="build", CC="no-such-compiler -O2", **installing)
    assert done.returncode == 1
    assert "the C compiler no-such-compiler" in done.stderr
    assert "apt install gcc python3.15-dev" in done.stderr
