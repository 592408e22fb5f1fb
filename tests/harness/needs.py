"""What some tests need beyond Python and Rust: other programs, root, or network namespaces.

A test that lacks one is skipped, and the run ends with the count and the remedy. With ``TEST_NO_SKIPS=1``, as in CI,
the test fails instead.
"""

from __future__ import annotations

import os
import shutil
import sys
from collections import Counter
from pathlib import Path
from typing import NoReturn

import pytest

from harness.wine import WINE

#: The stack of a thread on macOS. The extension for Wine is unoptimized, and has far larger frames.
SMALL_STACK = 16 << 20 if WINE else 512 << 10
PREFIX = "this machine lacks "
ROOT_USER, NAMESPACES = "root", "network namespaces"
#: The name for people and the Debian packages of each program.
PROGRAMS = {
    program: (name.strip(), packages.strip())
    for line in (Path(__file__).parents[2] / ".ci" / "programs").read_text().splitlines()
    if not line.startswith("#")
    for name, programs, packages in [line.split("|")]
    for program in programs.split()
}


#: The programs that tests have asked for. ``tiers.py`` empties it after each test.
used: set[str] = set()


def program(name: str) -> str:
    """The path of a program of ``.ci/programs``. The test ends here if the program is missing."""
    used.add(PROGRAMS[name][0])
    return _find(name) or lacking(PROGRAMS[name][0])


@pytest.fixture
def as_root() -> None:
    if sys.platform == "win32" or os.geteuid() != 0:
        lacking(ROOT_USER)


def unix(reason: str) -> None:
    """The test ends here on Windows. The marker ``unix`` does the same for a whole test."""
    if sys.platform == "win32":
        pytest.skip(f"not on Windows: {reason}")


def pytest_runtest_setup(item: pytest.Item) -> None:
    for marker in item.iter_markers("unix"):
        unix(*marker.args)


@pytest.fixture
def closed_ports() -> None:
    """For a test in which a node must learn that a peer which it has dialled over QUIC was killed."""
    if WINE:
        pytest.skip("Wine reports no closed UDP ports")


@pytest.fixture
def tcp_resets() -> None:
    """For a test that tells the reset of a TCP connection from its orderly end."""
    if WINE:
        pytest.skip("Wine ends a TCP connection in order, whatever SO_LINGER says")


def lacking(what: str) -> NoReturn:
    if os.environ.get("TEST_NO_SKIPS"):
        pytest.fail(f"{PREFIX}{what}, and TEST_NO_SKIPS forbids skipping the test")
    pytest.skip(f"{PREFIX}{what}")


def _find(name: str) -> str | None:
    # Debian keeps PostgreSQL's programs out of the PATH, and /usr/sbin out of that of ordinary users.
    postgres = sorted(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda path: -float(path.parent.name))
    return shutil.which(name, path=os.pathsep.join([*map(str, postgres), os.environ["PATH"], "/usr/sbin"]))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    reasons = (report.longrepr[2].partition(PREFIX)[2] for report in terminalreporter.stats.get("skipped", []))
    counts = Counter(filter(None, reasons))
    if not counts:
        return
    say = terminalreporter.write_line
    each = ", ".join(f"{what} ({count})" for what, count in counts.most_common())
    say(f"{counts.total()} tests were skipped because they need: {each}.", yellow=True)
    # A test stops at the first program that it lacks, so the command names all that are missing.
    if missing := dict.fromkeys(packages for name, (_, packages) in PROGRAMS.items() if not _find(name)):
        say(f"To install the missing programs on Debian: sudo apt-get install {' '.join(missing)}")
    if counts[ROOT_USER] or counts[NAMESPACES]:
        say("Only root can create network namespaces and act as other users. In a container, root needs privileges.")
