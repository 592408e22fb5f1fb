"""Small files: several processes may write them, and errors say what to do."""

from __future__ import annotations

import errno
import multiprocessing
import os
from pathlib import Path

import pytest

from barrel_p2p.disk.files import unusable, write_atomic


@pytest.mark.parametrize(
    ("code", "advice"),
    [
        (errno.ENOSPC, "free some space"),
        (errno.EDQUOT, "free some space"),
        (errno.EROFS, "mount it writable"),
        (errno.EMFILE, "ulimit -n"),
        (errno.EACCES, "fix its permissions"),
    ],
)
def test_the_advice_fits_the_cause(code: int, advice: str) -> None:
    text = str(unusable(Path("data/lock"), "write", OSError(code, os.strerror(code))))
    assert "data/lock" in text and os.strerror(code) in text and advice in text


def test_a_path_of_windows_with_unescaped_backslashes_gets_its_own_advice() -> None:
    text = str(unusable(Path("C:\temp\new"), "write", OSError(errno.EINVAL, "Invalid name")))
    assert r"C:\temp\new" in text and "forward slashes" in text


def write_often(path: Path) -> None:
    for _ in range(100):
        write_atomic(path, b"pin")


@pytest.mark.slow
def test_processes_that_write_one_file_at_once_do_not_disturb_each_other(tmp_path: Path) -> None:
    context = multiprocessing.get_context("fork")
    writers = [context.Process(target=write_often, args=(tmp_path / "bob.pub",)) for _ in range(4)]
    for writer in writers:
        writer.start()
    for writer in writers:
        writer.join(60)
    assert [writer.exitcode for writer in writers] == [0, 0, 0, 0]
    assert [path.name for path in tmp_path.iterdir()] == ["bob.pub"]
