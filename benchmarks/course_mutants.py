"""Grade generated mutants of the solution and of the three independent Rafts, and list those that pass.

A mutant has one change: a comparison, a constant, an operator or a condition differs, a statement is dropped,
or one attribute stands in place of another.  A survivor may be harmless, so each has to be read.

A third of the mutants is held out.  Their survivors are only counted, unless --reveal is given, so that the
grader can be tuned on the others, and still be measured.
"""

from __future__ import annotations

import argparse
import ast
import copy
import random
import zlib
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import attrs

from rusd.teaching.course import grader, mistakes
from rusd.teaching.course.loading import Program
from rusd.teaching.course.stages import STAGES

INDEPENDENT = Path(__file__).parents[1] / "tests" / "teaching" / "course" / "independent"
_OPERATORS: dict[type[ast.AST], list[type[ast.AST]]] = {
    ast.Lt: [ast.LtE, ast.NotEq],
    ast.LtE: [ast.Lt, ast.Eq],
    ast.Gt: [ast.GtE, ast.NotEq],
    ast.GtE: [ast.Gt, ast.Eq],
    ast.Eq: [ast.LtE, ast.GtE],
    ast.NotEq: [ast.Lt, ast.Gt],
    ast.Add: [ast.Sub],
    ast.Sub: [ast.Add],
}
_SIMILAR = [
    {"commitIndex", "lastApplied"},
    {"nextIndex", "matchIndex"},
    {"prevLogIndex", "leaderCommit"},
    {"prevLogTerm", "term"},
    {"lastLogTerm", "term"},
    {"lastIncludedIndex", "lastIncludedTerm"},
    {"base", "commitIndex"},
]


@attrs.frozen
class Mutant:
    """``change`` says where it differs from its Raft, and how."""

    change: str
    source: str

    @property
    def is_held_out(self) -> bool:
        """Whether it belongs to the third on which the grader is not tuned."""
        return zlib.crc32(self.change.encode()) % 3 == 0


def _replacements(node: ast.AST) -> Iterator[ast.AST]:
    match node:
        case ast.Compare(ops=[operator]):
            yield from (_changed(node, ops=[other()]) for other in _OPERATORS.get(type(operator), ()))
        case ast.BinOp(op=operator):
            yield from (_changed(node, op=other()) for other in _OPERATORS.get(type(operator), ()))
        case ast.BoolOp(values=values):
            yield from values
        case ast.Call(func=ast.Name(id="min" | "max"), args=[_, _] as values):
            yield from values
        case ast.Constant(value=bool(value)):
            yield ast.Constant(not value)
        case ast.Constant(value=int(value)):
            yield from (ast.Constant(value + 1), ast.Constant(value - 1))
        case ast.Attribute(attr=name, ctx=ast.Load()):
            yield from (
                _changed(node, attr=other) for pair in _SIMILAR if name in pair for other in pair - {name}
            )
        case ast.If():
            yield from (ast.Constant(True), ast.Constant(False))  # for its condition
        case (
            ast.Expr(value=ast.Call())
            | ast.Assign(targets=[ast.Attribute() | ast.Subscript()])
            | ast.AugAssign()
        ):
            yield ast.Pass()


def _changed(node: ast.AST, **fields: object) -> ast.AST:
    changed = copy.copy(node)
    vars(changed).update(fields)
    return changed


def mutants(name: str, source: str) -> Iterator[Mutant]:
    """Return all mutants of a Raft."""
    lines = source.encode().splitlines(keepends=True)
    for node in ast.walk(ast.parse(source)):
        old = node.test if isinstance(node, ast.If) else node
        for new in _replacements(node):
            assert isinstance(old, ast.expr | ast.stmt)
            assert old.end_lineno is not None
            head = b"".join(lines[: old.lineno - 1]) + lines[old.lineno - 1][: old.col_offset]
            tail = lines[old.end_lineno - 1][old.end_col_offset :] + b"".join(lines[old.end_lineno :])
            text = ast.unparse(new)
            change = f"{name}:{old.lineno}:{old.col_offset}: {ast.unparse(old)} -> {text}"
            yield Mutant(
                change, head.decode() + (f"({text})" if isinstance(new, ast.expr) else text) + tail.decode()
            )


def fails(mutant: Mutant, rounds: range) -> bool:
    """Return whether a stage fails.  Round 0 has the runs of ``check``, and each other one as many seeds."""
    program = Program("raft.py", mutant.source)
    runs = [(stage, [*stage.situations]) for stage in STAGES if 0 in rounds]  # the cheap ones first
    return any(grader.search(program, stage, names) for stage, names in runs) or any(
        grader.search(program, stage, range(rounds.start * stage.seeds + 1, rounds.stop * stage.seeds + 1))
        for stage in reversed(STAGES)
    )


def main() -> None:
    """Print the survivors, and the figures."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--sample", type=int, default=500, help="how many mutants (default: 500)")
    parser.add_argument(
        "--longer", type=int, default=5, help="a survivor gets so many times the seeds (default: 5)"
    )
    parser.add_argument("--reveal", action="store_true", help="also list the survivors that are held out")
    options = parser.parse_args()
    rafts = {file.name: file.read_text(encoding="utf-8") for file in sorted(INDEPENDENT.glob("*.txt"))}
    every = [
        each
        for name, text in ({"solution.py": mistakes.source()} | rafts).items()
        for each in mutants(name, text)
    ]
    random.Random(0).shuffle(every)
    counts: Counter[tuple[bool, str]] = Counter()
    for mutant in every[: options.sample]:
        if fails(mutant, range(1)):
            verdict = "fail"
        else:
            verdict = (
                "fail only in the longer search" if fails(mutant, range(1, options.longer + 1)) else "pass"
            )
            if options.reveal or not mutant.is_held_out:
                print(f"{verdict}: {mutant.change}", flush=True)
        counts[mutant.is_held_out, verdict] += 1
    print(f"\n{counts.total()} of {len(every)} mutants")
    for (is_held_out, verdict), count in sorted(counts.items()):
        print(f"{'held out' if is_held_out else 'for tuning':10} {count:4} {verdict}")


if __name__ == "__main__":
    main()
