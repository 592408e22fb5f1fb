"""Runs ``barrel`` commands in forks of one process that has imported them.

The imports take most of a command's time. Each fork is an OS process with a directory, an environment and an exit
status of its own. The tests start all other programs, and ``barrel start``, with a new interpreter.
"""

from __future__ import annotations

import atexit
import gc
import json
import os
import runpy
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from functools import cache
from importlib import import_module
from pathlib import Path
from tempfile import NamedTemporaryFile

PRELOADED = ("dispatch", "call", "doctor", "graph", "keys", "ping", "top")
TIMEOUT = 60  # seconds until SIGALRM ends a command


def run(words: Sequence[str], directory: Path, environ: Mapping[str, str]) -> tuple[int, str]:
    """Run a command to its end. Returns its exit status, and what it printed on both outputs."""
    parent = _parent()
    with NamedTemporaryFile("r") as output:
        try:
            print(json.dumps([words, str(directory), dict(environ), output.name]), file=parent.stdin, flush=True)
            assert parent.stdout is not None
            return int(parent.stdout.readline()), output.read()
        except BaseException:  # the next command must not get the status of this one
            _parent.cache_clear()
            raise


@cache
def _parent() -> subprocess.Popen[str]:
    command = [sys.executable, "-P", __file__]
    parent = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    atexit.register(parent.communicate)
    return parent


def _serve() -> None:
    for name in PRELOADED:
        import_module(f"barrel_p2p.cli.{name}")
    gc.freeze()
    for line in sys.stdin:
        child = os.fork()
        if child == 0:
            _become_command(*json.loads(line))
        print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)


def _become_command(words: list[str], directory: str, environ: dict[str, str], output: str) -> None:
    """Ends with ``SystemExit``, so the interpreter shuts down as usual."""
    signal.alarm(TIMEOUT)
    with open(os.devnull) as nothing, open(output, "a") as file:
        for stream, replacement in ((sys.stdin, nothing), (sys.stdout, file), (sys.stderr, file)):
            os.dup2(replacement.fileno(), stream.fileno())
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environ)
    sys.argv[1:] = words
    runpy.run_module("barrel_p2p.cli", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    _serve()
