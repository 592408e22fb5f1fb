"""Runs tests with a range of values of ``TEST_SHIFT``, and counts the failures of each test: ``make sim-shifts``.

PYTHONPATH=tests python -m harness.shift_sweep 1 20 tests/simulation/maps -k watch
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest


def failures_of(shift: int, arguments: list[str]) -> list[str]:
    """Run pytest, and return the ids of the tests that have failed."""
    with TemporaryDirectory() as cache:
        command = [sys.executable, "-m", "pytest", "--tb=short", "-o", f"cache_dir={cache}", *arguments]
        status = subprocess.call(command, env=os.environ | {"TEST_SHIFT": str(shift)})
        if status == pytest.ExitCode.OK:
            return []
        if status != pytest.ExitCode.TESTS_FAILED:
            sys.exit(f"pytest could not run the tests of shift {shift}: it ended with status {status}")
        return list(json.loads(Path(cache, "v", "cache", "lastfailed").read_text()))


def main() -> None:
    parser = argparse.ArgumentParser(description="Count the failures of each test over a range of shifts.")
    parser.add_argument("first", type=int)
    parser.add_argument("last", type=int)
    parser.add_argument("pytest_arguments", nargs=argparse.REMAINDER)
    options = parser.parse_args()
    shifts = range(options.first, options.last + 1)
    failed_shifts: dict[str, list[int]] = defaultdict(list)
    for shift in shifts:
        print(f"=== TEST_SHIFT={shift}", flush=True)
        for test in failures_of(shift, options.pytest_arguments):
            failed_shifts[test].append(shift)
    print(f"=== failed tests: {len(failed_shifts)}")
    for test, failed in sorted(failed_shifts.items(), key=lambda item: -len(item[1])):
        print(f"{len(failed)} of {len(shifts)}  {test}  TEST_SHIFT={', '.join(map(str, failed))}")
    sys.exit(bool(failed_shifts))


if __name__ == "__main__":
    main()
