"""Runs random programs under backpressure: ``PYTHONPATH=tests python -m harness.process.pressure_cli 0 300``."""

import argparse
import json
import sys
from collections import defaultdict
from pathlib import Path

from harness.process import pressure_programs
from harness.process.pressure import AIMS, PROMISES, run
from harness.process.pressure_programs import generate, simpler

WORKED = {"worked": "A job that had no error in the record of --against has none now."}
MAX_SHRINKS = 30


def shrink(program, row):
    for _ in range(MAX_SHRINKS):
        failing = (each for each in simpler(program) if each != program and row in run(each).faults)
        smaller = next(failing, None)
        if smaller is None:
            break
        program = smaller
    return program


def run_seeds(seeds, errors_before):
    """Return the failing seeds of each row, and the jobs with errors of each seed."""
    failing = defaultdict(list)
    errors = {}
    for seed in seeds:
        result = run(generate(seed))
        jobs = {index for index in result.errors if index < len(result.program.jobs)}
        errors[seed] = sorted(jobs)
        new = jobs - set(errors_before.get(str(seed), jobs))
        if new:
            result.fail("worked", f"jobs {sorted(new)} have errors")
        for row, text in result.faults.items():
            failing[row].append(seed)
            print(f"seed {seed}: {row}: {text}", flush=True)
    return failing, errors


def main(given):
    if given.replay:
        result = run(eval(given.replay, vars(pressure_programs)))
        print(result.faults, dict(result.errors))
        return bool(result.faults)
    errors_before = json.loads(given.against.read_text()) if given.against else {}
    failing, errors = run_seeds(range(given.first, given.first + given.count), errors_before)
    for row, sentence in (PROMISES | WORKED | AIMS).items():
        print(f"{row:11}{len(failing[row]):4} of {given.count}  {sentence}")
    if given.log:
        given.log.write_text(json.dumps(errors))
    for row in PROMISES | AIMS:
        if given.shrink and failing[row]:
            shortest = min(map(generate, failing[row]), key=lambda program: len(program.jobs))
            print(f"{row}: {shrink(shortest, row)!r}", flush=True)
    return any(failing[row] for row in PROMISES | WORKED)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("first", type=int, nargs="?", default=0, help="the first seed")
    parser.add_argument("count", type=int, nargs="?", default=30, help="the number of seeds")
    parser.add_argument("--shrink", action="store_true", help="print the smallest failing program of each row")
    parser.add_argument("--replay", metavar="PROGRAM", help="run a printed program")
    parser.add_argument("--log", type=Path, help="record which jobs had errors")
    parser.add_argument("--against", type=Path, help="report the jobs that had no error in that record")
    sys.exit(main(parser.parse_args()))
