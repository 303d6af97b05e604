"""Markdown helpers for the generated reference pages."""

import re
from collections.abc import Iterable, Sequence

Row = Sequence[str]

_CODE = re.compile(
    r"""
      `[^`]+`
    | '(?P<quoted>(?:etcdctl|snapshot|hashkv)[a-z ]*)'     # commands in the help of rusdutl
    | (?<![\w-])--[a-z][\w-]+(?:=\S*[^\s,.;])?             # --flag, or --flag=value
    | (?<![^\s(])[\w,]+[\w,-]*=\S*[^\s,.;)]                # name=url,other=url
    | https?://\S*[^\s,.;)] | 127[\d.]+:\d+
    | (?<!\S)/[a-z][\w/-]* | (?<!\S)\.[a-z][\w-]+          # /metrics, .txt
    | \$?\b[A-Za-z]+_[\w*]+ | \$[A-Z]+                     # ETCDCTL_*, ca_file, $MEMBER
    | \{\w+\} | :memory: | <name>\.etcd | (?<!\S)\*(?!\S)
    """,
    re.VERBOSE,
)
_PAGE = re.compile(r"\bdocs/([\w/-]+\.md)")


def prose(text: str) -> str:
    """Convert help text to Markdown, with flags, variables and paths marked as code."""
    marked = _CODE.sub(lambda match: code(match["quoted"] or match[0].strip("`")), text)
    return _PAGE.sub(r"[\1](../\1)", marked)


def code(*texts: str) -> str:
    """Return the texts as a comma-separated list of code spans.  Empty texts are left out."""
    return ", ".join(f"`{text}`" for text in texts if text)


def table(heading: Row, rows: Iterable[Row], style: str = "") -> str:
    """Return a table.  ``style`` is its class in ``docs/site/style.css``."""
    first, *lines = (
        "|" + "".join(f" {cell} |" if cell else " |" for cell in (cell.replace("|", r"\|") for cell in row))
        for row in (heading, *rows)
    )
    text = "\n".join([first, "|---" * len(heading) + "|", *lines])
    return f"<!-- {style} -->\n\n{text}\n\n<!-- end -->" if style else text


def flag_table(rows: Iterable[Row], what: str = "flag") -> str:
    """Return a table whose rows have a name, a default and a meaning."""
    return table((what, "default", "meaning"), rows, "flags")


def page(source: str, parts: Iterable[str]) -> str:
    """Return a page whose first line says that it is generated from ``source``."""
    first = f"<!-- Generated from {source} by `python -m scripts.flag_tables`. -->"
    return "\n\n".join([first, *filter(None, parts)]) + "\n"


def split_default(text: str) -> tuple[str, str]:
    """Return a help text without its ``(default: …)``, and that default as Markdown, or ""."""
    found = re.search(r" \(default: ([^)]+)\)", text)
    if found is None:
        return text, ""
    default = found[1]
    return text.replace(found[0], ""), prose(default) if " " in default else code(default)
