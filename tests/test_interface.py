"""Programs that were written for a release keep working.  See CONTRIBUTING.md, "What is frozen"."""

from __future__ import annotations

import re
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import attrs
import griffe
import pytest

import rusd
from rusd.old_paths import MOVED, current_path
from scripts import frozen, reference
from tests.support.release import RELEASES, released_source

ROOT = Path(__file__).parent.parent
WHOLLY_FROZEN = RELEASES[: RELEASES.index("26797c24") + 1]
"""The releases whose internal modules are frozen too.  A later release adds only those that it offers."""

REPLACED = {"rusd.mvcc.table"}
"""Internal modules without exported names, of which nothing is left."""

FOLDED = {"rusd.raft.pairs.Pairs"}
"""Base classes that no release has offered, and whose members are now in their subclass."""

HUB_DEFAULTS = {
    f"WatchHub.__init__({name}): Parameter default": "None stands for the same limit"
    for name in ("max_deliveries", "max_bytes")
}

EXCEPTIONS = {
    "f5bf907": {
        **HUB_DEFAULTS,
        "Dump.take(budget): Parameter default": "the default is still 1,000, under a new name",
        "Dump.next_chunk(budget): Parameter default": "None is the store's size, by default 1,000 too",
    },
    "4e9f0d8": HUB_DEFAULTS,
    "480ce26": HUB_DEFAULTS,
    "26797c24": {
        **HUB_DEFAULTS,
        "GatewayOnDemand.__init__(most_values): Parameter default": "the same default, under a new name",
    },
}
"""By release, what griffe reports although programs keep working, each with the reason."""


@pytest.fixture(scope="module", params=RELEASES)
def release(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture(scope="module")
def source(release: str, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return released_source(release, tmp_path_factory.mktemp("release"))


@pytest.fixture(scope="module")
def released(source: Path) -> griffe.ModulesCollection:
    return reference.load(source)


@pytest.fixture(scope="module")
def current() -> griffe.ModulesCollection:
    return reference.load(ROOT)


def modules(package):
    yield package
    for module in package.members.values():
        if not module.is_alias and module.is_module and module.name != "__main__":
            yield from modules(module)


def is_module(package: griffe.Module, name: str) -> bool:
    return name in package.members and not package[name].is_alias and package[name].is_module


def frozen_modules(release: str, source: Path, package: griffe.Module) -> list[griffe.Module]:
    """Return the modules of a release's ``package`` that must keep their paths and exports."""
    if release in WHOLLY_FROZEN:
        return list(modules(package))
    patterns = ("README.md", "docs/**/*.md", "examples/**/*.md", "examples/**/*.py")
    text = "\n".join(path.read_text() for pattern in patterns for path in source.glob(pattern))
    for parent, names in re.findall(r"from ([\w.]+) import (\([^)]*|.*)", text):
        text += "".join(f" {parent}.{name}" for name in re.findall(r"\w+", names))
    text = " ".join(set(re.findall(rf"\b{package.name}\b[\w.]*", text)))  # a short text is faster to search
    return [module for module in modules(package) if re.search(rf"\b{re.escape(module.path)}\b", text)]


def test_a_later_release_freezes_only_the_modules_that_it_offers(tmp_path: Path) -> None:
    (tmp_path / "README.md").write_text("Call `sample.named.start`.")
    (tmp_path / "examples").mkdir()
    (tmp_path / "examples/one.py").write_text("from sample import (\n    imported,\n)")
    with griffe.temporary_visited_package("sample", ["named.py", "imported.py", "internal.py"]) as package:
        later, earlier = (
            {module.name for module in frozen_modules(release, tmp_path, package)}
            for release in ("a later one", WHOLLY_FROZEN[-1])
        )
    assert later == {"sample", "named", "imported"}
    assert earlier == {*later, "internal"}


def installed(path: str) -> str:
    """Return the path of a module outside a checkout, where ``chaos`` is ``rusd.chaos``."""
    return re.sub(r"^chaos\b", "rusd.chaos", path)


def is_listed(path: str) -> bool:
    owner, _, name = path.rpartition(".")
    return path in frozen.MARKS or name in frozen.MARKS.get(owner, {})


def exists(path: str, current: griffe.ModulesCollection) -> bool:
    try:
        current[reference.in_checkout(path)]
    except (KeyError, griffe.AliasResolutionError):
        return False
    return True


@pytest.mark.full
def test_each_offered_name_is_in_the_list(current) -> None:
    lacking = [
        f"{installed(module.path)}.{name}"
        for package in current.members.values()
        for module in modules(package)
        for name in module.exports or ()
        if str(name) not in frozen.MARKS.get(installed(module.path), {})
    ]
    classes = {}
    for path in (
        f"{module}.{name}" for module in reference.PUBLIC for name in frozen.marked("public", module)
    ):
        if (
            exists(path, current)
            and (owner := reference.target(current[reference.in_checkout(path)])).is_class
        ):
            classes.setdefault(owner, path)
    for owner, path in classes.items():
        marks = reference.member_marks(owner)
        lacking += [f"{path}.{name}" for name in owner.all_members if name[0] != "_" and name not in marks]
    assert not lacking, (
        f"The next release would freeze {', '.join(lacking)}. To avoid that, take the name out of `__all__`, "
        "or begin a member's name with `_`. Otherwise add it to scripts/frozen.txt, as `public` if users "
        "need it and as `kept` if not, and run: python -m scripts.reference"
    )


@pytest.mark.full
def test_each_name_in_the_list_exists(current) -> None:
    paths = [f"{owner}.{name}" for owner, names in frozen.MARKS.items() for name in names]
    gone = [path for path in paths if not exists(path, current)]
    assert not gone, (
        f"scripts/frozen.txt has {', '.join(gone)}, but the code does not. Bring the name back, or remove it "
        "from the list if no release had it. If a module has moved, list its new path, and add a row to "
        "rusd/old_paths.py."
    )


@pytest.mark.full
def test_each_module_that_a_release_freezes_is_in_the_list(release, source, released) -> None:
    old = [each for name in ("rusd", "chaos") for each in frozen_modules(release, source, released[name])]
    paths = {installed(each.path) for each in (*old, *modules(released["etcdpb"]))} - REPLACED
    lacking = sorted(path for path in {current_path(path) or path for path in paths} if not is_listed(path))
    assert not lacking, f"{release} freezes {', '.join(lacking)}. Add each to scripts/frozen.txt as `kept`."


def test_the_reference_explains_no_name_that_is_only_kept() -> None:
    text = "\n".join(path.read_text() for path in reference.FOLDER.iterdir())
    explained = set(re.findall(r"^### `(\w+\.\w+)`", text, re.MULTILINE))
    for owner, items in re.findall(
        r"^### Attributes of `(\w+)`(.*?)(?=^#|\Z)", text, re.MULTILINE | re.DOTALL
    ):
        explained |= {f"{owner}.{name}" for name in re.findall(r"^- \*\*`(\w+)`", items, re.MULTILINE)}
    kept = {
        f"{path.rpartition('.')[2]}.{name}" for path in frozen.CLASSES for name in frozen.marked("kept", path)
    }
    assert {"Node.propose", "Node.term"} <= explained
    assert {"Node.propose_pair", "Node.sequel"} <= kept
    assert explained & kept == set()


@pytest.mark.parametrize("text", ["internal a: b", "kept a b", "kept a: b, c", "public a: b\nkept a: c\n  b"])
def test_a_wrong_row_of_the_list_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"frozen\.txt"):
        frozen.parse(text)


@pytest.mark.full
def test_each_module_and_its_exported_names_are_at_their_old_paths(release, source, released) -> None:
    gone = []
    chaos = released["chaos"]
    for old in (*frozen_modules(release, source, released["rusd"]), *frozen_modules(release, source, chaos)):
        if old.path in REPLACED:
            continue
        module = import_module(old.path)
        assert module is import_module(current_path(old.path) or old.path)
        package, _, name = old.path.rpartition(".")
        assert not package or getattr(__import__(package, fromlist=[name]), name) is module
        gone += [f"{old.path}.{name}" for name in old.exports or () if not hasattr(module, str(name))]
    assert gone == []


def is_harmless(breakage: griffe.Breakage) -> bool:
    if breakage.kind is griffe.BreakageKind.CLASS_REMOVED_BASE:
        # griffe compares only direct base classes, and does not know that their modules have moved.
        kept = {base.canonical_path for each in (breakage.obj, *breakage.obj.mro()) for base in each.bases}
        old = [base.canonical_path for base in breakage.old_value]
        return all((current_path(path) or path) in kept or path in FOLDED for path in old)
    # griffe reports each change of an attribute's expression, also in `self.x = …` of a constructor.
    return breakage.kind is griffe.BreakageKind.ATTRIBUTE_CHANGED_VALUE


def breakages(old, new, names) -> list[str]:
    """Return what griffe finds in the public ``names`` of two versions of a module."""
    pair = []
    for module in (old, new):
        public = griffe.Module("public")
        public.exports = list(names)
        for name in names:
            if name in module.members:
                public.members[name] = module[name].final_target if module[name].is_alias else module[name]
        pair.append(public)
    found = [each.explain() for each in griffe.find_breaking_changes(*pair) if not is_harmless(each)]
    return [re.sub(r"\x1b\[\d+m", "", text) for text in found]  # without colours


@pytest.mark.full
@pytest.mark.parametrize("path", reference.PUBLIC)
def test_the_public_interface_has_no_breaking_change(path: str, released, current) -> None:
    source_path = reference.in_checkout(path)
    candidates = modules(released[source_path.partition(".")[0]])
    old = next((old for old in candidates if (current_path(old.path) or old.path) == source_path), None)
    if old is None:
        pytest.skip(f"the release has no {path}")
    names = {*map(str, old.exports or ()), *(name for name in frozen.MARKS[path] if not is_module(old, name))}
    assert breakages(old, current[source_path], sorted(names)) == []


@pytest.mark.full
def test_no_exported_name_of_any_package_has_a_breaking_change(release, source, released, current) -> None:
    exceptions = EXCEPTIONS.get(release, {})
    exporting = [old for old in frozen_modules(release, source, released["rusd"]) if old.exports]
    assert len(exporting) > (15 if release in WHOLLY_FROZEN else 5)
    found = [
        breakage
        for old in exporting
        for breakage in breakages(old, current[current_path(old.path) or old.path], [*map(str, old.exports)])
    ]
    assert [each for each in found if not any(name in each for name in exceptions)] == []
    assert [name for name in exceptions if not any(name in each for each in found)] == []


@pytest.mark.full
def test_the_messages_have_no_breaking_change(released, current) -> None:
    found = griffe.find_breaking_changes(released["etcdpb"], current["etcdpb"])
    assert [each.explain() for each in found if "_pb2" not in each.obj.path] == []
    for old in modules(released["etcdpb"]):
        if old.name.endswith("_pb2"):
            assert old.classes.keys() <= vars(import_module(old.path)).keys()


@pytest.mark.parametrize("change", ["def f(): ...", "def f(b): ...", "def f(a, b): ...", ""])
def test_a_breaking_change_is_found(change: str) -> None:
    with (
        griffe.temporary_visited_module("def f(a): ...") as old,
        griffe.temporary_visited_module(change) as new,
    ):
        assert breakages(old, new, ["f"])


def test_a_removed_base_class_is_found() -> None:
    with (
        griffe.temporary_visited_module("class A: ...\nclass B(A): ...") as old,
        griffe.temporary_visited_module("class A: ...\nclass B: ...") as new,
    ):
        assert breakages(old, new, ["B"])


def test_a_class_may_be_put_between_a_class_and_its_base() -> None:
    with (
        griffe.temporary_visited_module("class A: ...\nclass B(A): ...") as old,
        griffe.temporary_visited_module("class A: ...\nclass New(A): ...\nclass B(New): ...") as new,
    ):
        assert breakages(old, new, ["B"]) == []


@pytest.mark.full
@pytest.mark.parametrize("name", ["Config", "Environment"])
def test_fields_keep_their_names_and_positions(name: str, released) -> None:
    """griffe does not see the constructors that attrs makes."""
    old = released["rusd"][name].final_target
    fields = [name for name, each in old.members.items() if "instance-attribute" in each.labels]
    assert len(fields) > 10
    today = attrs.fields_dict(getattr(rusd, name))
    assert set(fields) <= set(today)
    positional = [field for field in fields if not today[field].kw_only]
    assert list(today)[: len(positional)] == positional
    assert bool(positional) == (name == "Environment")


@pytest.mark.full
def test_the_examples_of_the_release_run(source: Path) -> None:
    examples = sorted((source / "examples").glob("*.py"))
    assert examples
    for path in examples:
        subprocess.run([sys.executable, "-W", "error", path], cwd=ROOT, check=True, timeout=120)


def test_what_worked_before_the_release_works_too() -> None:
    from rusd.server import serve

    assert serve is rusd.serve
    assert attrs.evolve(rusd.real_environment(), arguments=["program"]).arguments == ["program"]


def test_an_unknown_module_under_an_old_path_is_not_found() -> None:
    with pytest.raises(ModuleNotFoundError):
        import_module("rusd.mvcc.nothing")


def test_the_project_uses_no_old_path() -> None:
    old = re.compile(rf"^\s*(from|import) ({'|'.join(map(re.escape, MOVED))})\b", re.MULTILINE)
    folders = ("rusd", "chaos", "benchmarks", "examples", "scripts", "tests")
    files = [path for folder in folders for path in (ROOT / folder).rglob("*.py")]
    assert [path for path in files if old.search(path.read_text())] == []


@pytest.mark.full
def test_the_reference_is_current() -> None:
    written = {path: path.read_text() for path in (reference.INDEX, *reference.FOLDER.iterdir())}
    assert written == reference.pages(), "run: python -m scripts.reference"
