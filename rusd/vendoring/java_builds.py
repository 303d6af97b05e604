"""Reads the versions of Java and JUnit from Maven's and Gradle's files, without running either tool.

If a build allows several versions of Java, the lowest counts, because its helper compiles on all of them.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

import attrs

BUILD_FILES = ("pom.xml", "build.gradle", "build.gradle.kts", "settings.gradle", "settings.gradle.kts")

_MAX_DEPTH = 16
"""The limit for chains of parents and of properties, which can have cycles."""

_JUPITER = re.compile(r"jupiter|junit-?[56]", re.IGNORECASE)
_CHECKS = re.compile(
    r"spotless|checkstyle|apache[-.]rat|license-maven|hierynomus\.license|qulice|fmt-maven|javaformat|\bpmd\b"
)


@attrs.frozen
class Build:
    """What a module's build says.  ``java`` is ``None`` if the version is unknown."""

    java: int | None = None
    has_junit4: bool = False
    has_jupiter: bool = False
    jupiter_version: str = ""
    checks: frozenset[str] = frozenset()  # its plugins for formatting, style or licence headers


def folders_above(folder: Path) -> Iterator[Path]:
    """Yield the parents of ``folder``, up to the root of its repository."""
    for parent in folder.parents:
        yield parent
        if (parent / ".git").exists():
            return


def read_build(folder: Path) -> Build:
    """Return the build of the module that contains ``folder``."""
    for parent in folders_above(folder):
        if (parent / "pom.xml").is_file():
            return _maven(parent / "pom.xml")
        if any((parent / name).is_file() for name in BUILD_FILES):
            return _gradle(folder)
    return Build()


def java_version(text: str) -> int | None:
    """Return 8 for "8" or "1.8", and ``None`` if ``text`` is not a version."""
    found = re.fullmatch(r"(?:1[._])?(\d{1,3})(?:\.\d+)*", text.strip())
    return int(found[1]) if found else None


def read_text(path: Path) -> str:
    """Return the text of a file, or "" if it can't be read."""
    try:
        return path.read_text(encoding="utf-8", errors="replace")
    except OSError:
        return ""


# -- Maven


def _maven(path: Path) -> Build:
    poms = list(_with_parents(path))
    if not poms:
        return Build()
    defaults = "profiles/profile/activation[activeByDefault='true']/.."
    parts = [part for pom in poms for part in (*pom.findall(defaults), pom)]
    config = " ".join(read_text(folder / ".mvn/maven.config") for folder in folders_above(path))
    defined = dict(re.findall(r"-D([\w.-]+)=(\S+)", config))
    properties = _properties(parts) | defined

    def value(element: Element, name: str) -> str:
        return _expand(element.findtext(name, ""), properties)

    boot_parents = _find(poms, "parent[groupId='org.springframework.boot']")
    boot = next((value(parent, "version") for parent in boot_parents), "")
    variants = [parts, *([each, *parts] for each in _find(poms, "profiles/profile/activation[jdk]/.."))]
    versions = [_maven_java(variant, _properties(variant) | defined) for variant in variants]
    # Java 8 is the default of Maven's compiler plugin, and of Spring Boot 2.
    default = 8 if poms[-1].find("parent") is None or boot.startswith(("1.", "2.")) else None

    used = _find([*parts, *_find(poms, "profiles/profile[activation]")], "dependencies/dependency")
    names = {f"{value(each, 'groupId')}:{value(each, 'artifactId')}" for each in used}
    if "org.springframework.boot:spring-boot-starter-test" in names and boot:
        names.add("junit:junit" if boot.startswith(("1.", "2.0.", "2.1.")) else "jupiter")
    jupiter_versions = (
        value(each, "version")
        for each in (*used, *_find(parts, "dependencyManagement/dependencies/dependency"))
        if value(each, "groupId") in ("org.junit.jupiter", "org.junit")
    )
    plugins = [value(each, "artifactId") for each in _find(poms, ".//build/plugins/plugin")]
    from_boot = properties.get("junit-jupiter.version") or {"2.0.": "5.1", "2.1.": "5.3"}.get(boot[:4], "")
    return Build(
        java=min(filter(None, versions), default=default),
        has_junit4=bool(names & {"junit:junit", "org.junit.vintage:junit-vintage-engine"}),
        has_jupiter=any(map(_JUPITER.search, names)),
        jupiter_version=next(filter(None, jupiter_versions), from_boot),
        checks=frozenset(filter(_CHECKS.search, plugins)),
    )


def _maven_java(parts: list[Element], properties: Mapping[str, str]) -> int | None:
    """Return the language level of the tests.  ``parts`` are projects and profiles, by falling priority."""
    plugins = _find(parts, "build//plugin[artifactId='maven-compiler-plugin']")
    executions = [
        each
        for each in _find(plugins, "executions/execution")
        if "testCompile" in "".join(each.itertext())  # in its id or its goals
    ]
    candidates = []
    for name in ("testRelease", "release", "testSource", "source", "target"):
        candidates += [each.text or "" for each in _find([*executions, *plugins], f"configuration/{name}")]
        candidates.append(properties.get(f"maven.compiler.{name}", ""))
    # A parent that has not been downloaded yet usually reads one of these.
    candidates += [properties.get(name, "") for name in ("java.version", "jdk.version", "javaVersion")]
    return next(filter(None, (java_version(_expand(text, properties)) for text in candidates)), None)


def _with_parents(path: Path) -> Iterator[Element]:
    """Yield a project and its parents, as far as they are in the checkout or in Maven's local repository."""
    pom = _parse(path)
    for _ in range(_MAX_DEPTH):
        if pom is None:
            return
        yield pom
        if (parent := pom.find("parent")) is None:
            return
        group, name, version = (parent.findtext(tag, "") for tag in ("groupId", "artifactId", "version"))
        relative = parent.findtext("relativePath", "..")
        path = path.parent / relative
        path = path / "pom.xml" if path.is_dir() else path
        pom = _parse(path) if relative else None
        if pom is None or name not in ("", pom.findtext("artifactId")):
            path = Path.home().joinpath(".m2/repository", *group.split("."), name, version)
            path /= f"{name}-{version}.pom"
            pom = _parse(path)


def _parse(path: Path) -> Element | None:
    # Maven accepts HTML's entities, for example in developers' names.
    text = re.sub(r"&\w+;", "", read_text(path)).lstrip()
    try:
        root = ElementTree.fromstring(text)  # noqa: S314 - the user's own file, without entities
    except ElementTree.ParseError:
        return None
    for element in root.iter():
        element.tag, element.text = element.tag.rpartition("}")[2], (element.text or "").strip()
    return root


def _find(elements: Iterable[Element], path: str) -> list[Element]:
    return [*element.findall(path) for element in elements]


def _properties(parts: list[Element]) -> dict[str, str]:
    return {each.tag: each.text or "" for each in _find(reversed(parts), "properties/*")}


def _expand(text: str, properties: Mapping[str, str]) -> str:
    for _ in range(_MAX_DEPTH):
        text = re.sub(r"\$\{(.*?)\}", lambda found: properties.get(found[1], ""), text, count=1)
    return text


# -- Gradle

_GRADLE_LEVELS = (
    r"compileTestJava\b[^{}\n]*?(?:\{[^{}]*?)?\b(?:release|sourceCompatibility)\b",
    r"\boptions\.release\b|\brelease\.set\b|['\"]--release['\"]\s*,",
    r"\bsourceCompatibility\b",
    r"\btargetCompatibility\b",
    r"\bJavaLanguageVersion\.of\b|\bjvmToolchain\b",
)
"""The text in front of a language level, by falling priority."""

_SHARED_SCRIPTS = ("gradle/*.gradle*", "buildSrc/src/main/**/*.*", "build-logic/**/src/main/**/*.*")


def _gradle(folder: Path) -> Build:
    folders = []
    for parent in folders_above(folder):
        folders.append(parent)
        if any(parent.glob("settings.gradle*")):
            break
    paths = [*sorted([*each.glob("*.gradle"), *each.glob("*.kts")]) for each in folders]
    paths += [*sorted(folders[-1].glob(pattern)) for pattern in _SHARED_SCRIPTS]
    scripts = [_without_comments(read_text(path)) for path in paths]
    files = [each / name for each in folders for name in ("gradle.properties", "gradle/libs.versions.toml")]
    settings = re.sub(r"(?m)^\s*#.*", "", "\n".join(map(read_text, files)))
    code = "\n".join(scripts)
    variables: dict[str, str] = {}
    assignment = r"""([\w.-]+)["'\]]*(?:: \w+)?[ \t]*(?:=|by extra|:[ \t])[ \t]*(?=(.+))"""
    for name, expression in re.findall(assignment, f"{settings}\n{code}"):
        variables[_variable(name)] = f"{variables.get(_variable(name), '')} {expression}"

    def versions(before: str, text: str) -> list[str]:
        return [_evaluate(each, variables) for each in re.findall(rf"(?:{before})([^\n;]*)", text)]

    levels = (
        min(filter(None, map(java_version, versions(before, script))), default=None)
        for before in _GRADLE_LEVELS
        for script in scripts
    )
    aliases = [variables.get(_variable(name), "") for name in re.findall(r"\blibs\.[\w.]+", code)]
    libraries = re.sub(r"\bexclude\b.*", "", "\n".join([code, *aliases]))
    jupiter_versions = versions(r"org\.junit\b.*?junit-(?:jupiter[a-z-]*|bom)", libraries)
    return Build(
        java=next(filter(None, levels), None),
        has_junit4=bool(re.search(r"""junit:junit|name\s*[:=]\s*['"]junit['"]|useJUnit\(""", libraries)),
        has_jupiter=bool(_JUPITER.search(libraries))
        or ("useJUnitPlatform" in code and "vintage" not in libraries),
        jupiter_version=next(filter(None, jupiter_versions), ""),
        checks=frozenset(_CHECKS.findall(code)),
    )


def _without_comments(code: str) -> str:
    return re.sub(r"""("[^"\n]*"|'[^'\n]*')|//.*|/\*[\s\S]*?\*/""", lambda found: found[1] or "", code)


def _variable(name: str) -> str:
    """Return the same key for a definition such as "java-level" and its use, "libs.versions.java.level"."""
    scopes = r"^(?:(?:rootProject|project|ext|libs|bundles|[vV]ersions)\.)+"
    return re.sub(rf"{scopes}|\.(?:get|to[A-Z]\w+)$|[._-]", "", name)


def _evaluate(expression: str, variables: Mapping[str, str]) -> str:
    """Return the first version in an expression or in the variables that it names, or else ""."""
    pending, seen = [expression], {"version"}  # that variable is the project's own version
    while pending:
        text = pending.pop(0)
        if found := re.search(r"(?:VERSION_|(?<![\w.]))(\d+(?:[._]\d+)*)", text):
            return found[1]
        for name in map(_variable, re.findall(r"[\w.-]+", text)):
            if name in variables and name not in seen:
                seen.add(name)
                pending.append(variables[name])
    return ""
