"""A printed command runs with the same words."""

import os
import shutil
import subprocess

import pytest

from rusd.base.quoting import shell_line


@pytest.mark.skipif(not shutil.which("bash"), reason="needs bash")
def test_a_shell_reads_the_same_words() -> None:
    words = ["", "it's", "a\tb", "10\xa01", "'\\n' $HOME!\r\n", "\x1b[31mé", "\udcff", "\u202e"]
    line = shell_line(["printf", r"%s\0", *words])
    assert line.isprintable()
    printed = subprocess.check_output(["bash", "-c", line], timeout=60)
    assert os.fsdecode(printed).split("\0")[:-1] == words
