"""Generate etcdpb's modules from its ``.proto`` files.

Run as ``python etcdpb/generate.py [TARGET]`` with the ``grpcio-tools`` release
that ``tox.ini`` pins (``tox -e protos``) and purerpc installed.  TARGET is the
directory that holds, or will hold, the ``etcdpb`` package; it defaults to the
one that contains this package.

The modules load with every protobuf from 3.20 on.  They only hand it a serialized
descriptor, whose format never changes, and ``_pool`` makes the classes.  So
protoc's check for a protobuf that is at least as new as itself is removed.
"""

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

PACKAGE = Path(__file__).resolve().parent
PROTOS = ("auth", "etcd_log", "health", "kubernetes", "kv", "rpc", "rusd", "v3election", "v3lock")
WITH_SERVICES = ("health", "rpc", "v3election", "v3lock")

# Exempt the generated code from each linter, with that linter's own comment.
MODULE_HEADER = "# Generated from {name}.proto by generate.py; do not edit.\n# ruff: noqa\n# fmt: off\n"
UNTYPED_CODE = "# mypy: ignore-errors\n"
UNTYPED_STUB = '# mypy: disable-error-code="type-arg"\n'  # protoc writes a bare Mapping

# Replacements that make protoc's output register in etcdpb's own pool instead of the default one.
OWN_POOL = {
    "from google.protobuf import descriptor_pool as _descriptor_pool\n": "from etcdpb import _pool\n",
    "_descriptor_pool.Default().AddSerializedFile(": "_pool.POOL.AddSerializedFile(",
    "from google.protobuf.internal import builder as _builder\n": "",
    "_builder.BuildMessageAndEnumDescriptors(": "_pool.build_descriptors(",
    "_builder.BuildTopDescriptorsAndMessages(": "_pool.build_messages(",
    "_sym_db = _symbol_database.Default()\n": "",
    "from google.protobuf import symbol_database as _symbol_database\n": "",
}

VERSION_CHECK = re.compile(
    r"from google.protobuf import runtime_version as _runtime_version\n"
    r"_runtime_version.ValidateProtobufRuntimeVersion\(\n(    .*\n)+\)\n"
)


def generate(target: Path) -> list[Path]:
    """Write the modules of all protos into ``target/etcdpb``; return their paths.

    Raises :class:`subprocess.CalledProcessError` if protoc fails, and
    :class:`ValueError` if its output is not of the form expected here.
    """
    with tempfile.TemporaryDirectory() as scratch:
        _run_protoc(Path(scratch))
        texts = _finished(Path(scratch) / PACKAGE.name)
    directory = target / PACKAGE.name
    directory.mkdir(parents=True, exist_ok=True)
    for name, text in texts.items():
        (directory / name).write_text(text)
    return [directory / name for name in texts]


def _run_protoc(output: Path) -> None:
    plugin = shutil.which("protoc-gen-purerpc", path=str(Path(sys.executable).parent))
    if plugin is None:
        raise SystemExit("protoc-gen-purerpc not found: install purerpc beside this Python")
    # The sources are copied so that they are etcdpb/*.proto to protoc, whatever this directory is called.
    sources = output / "sources" / "etcdpb"
    sources.mkdir(parents=True)
    for name in PROTOS:
        shutil.copy(PACKAGE / f"{name}.proto", sources)
    protoc = [sys.executable, "-m", "grpc_tools.protoc", f"--proto_path={sources.parent}"]
    paths = {name: f"etcdpb/{name}.proto" for name in PROTOS}
    messages = [f"--python_out={output}", f"--pyi_out={output}"]
    subprocess.run([*protoc, *messages, *paths.values()], check=True)  # noqa: S603
    services = [f"--plugin=protoc-gen-purerpc={plugin}", f"--purerpc_out={output}"]
    subprocess.run([*protoc, *services, *(paths[name] for name in WITH_SERVICES)], check=True)  # noqa: S603


def _finished(directory: Path) -> dict[str, str]:
    """Return the final text of each file that protoc wrote into ``directory``, by file name."""
    texts: dict[str, str] = {}
    for path in sorted(directory.iterdir()):
        name = re.sub(r"(_pb2|_grpc)\.pyi?$", "", path.name)
        text = path.read_text()
        header = MODULE_HEADER.format(name=name)
        if path.name.endswith("_pb2.py"):
            text = VERSION_CHECK.sub("", _with_own_pool(path.name, text))
        header += UNTYPED_STUB if path.name.endswith(".pyi") else UNTYPED_CODE
        texts[path.name] = header + text.rstrip() + "\n"
    return texts


def _with_own_pool(name: str, text: str) -> str:
    """Rewrite ``text`` to register in etcdpb's pool.  Raises :class:`ValueError` if it looks unexpected."""
    for default, own in OWN_POOL.items():
        if text.count(default) != 1:
            raise ValueError(f"{name}: protoc registers its descriptors in an unknown way")
        text = text.replace(default, own)
    return text


def main() -> None:
    target = Path(sys.argv[1]).resolve() if len(sys.argv) > 1 else PACKAGE.parent
    for path in generate(target):
        sys.stdout.write(f"{path}\n")


if __name__ == "__main__":
    main()
