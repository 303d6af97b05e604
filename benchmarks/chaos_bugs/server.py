"""rusd with one planted bug: ``python -m benchmarks.chaos_bugs.server BUG FLAGS``."""

import sys

from . import bugs, held_out, state

BUGS = {one.name: one for one in (*bugs.BUGS, *held_out.BUGS, *state.BUGS)}

if __name__ == "__main__":
    from rusd.cli import main

    BUGS[sys.argv[1]].plant()
    main(["rusd", *sys.argv[2:]])
