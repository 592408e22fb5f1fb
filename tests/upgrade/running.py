"""A node of any version in an OS process of its own. It runs a file of ``scripts/``, and obeys a test."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from harness.logs import BLOCKED_LOOP
from harness.net.ports import reserve_port
from harness.os_process import Command
from upgrade.releases import Release

SCRIPTS = Path(__file__).parent / "scripts"
COOKIE = "one cookie for all versions"
OPS = "ops@127.0.0.1"  # the name of each command
REFUSES_VERSION_3 = "sent version 3 of the authentication protocol"  # The last release warns of the first dial.
PATIENCE = 120.0  # seconds; the programs give up earlier, and say what they waited for


class Program(Command):
    """A script on a release.

    Args:
        directory: The working directory, which has the default ``data_dir`` and the log.
        inside: The command that runs it in a network namespace.
        options: Those of ``Node``.
    """

    def __init__(
        self, release: Release, file: str, directory: Path, name: str, *, inside: Sequence[str] = (), **options: Any
    ) -> None:
        self.release = release
        log = directory / f"{len(list(directory.glob('*.log'))):02}-{name}-{release.commit}.log"
        options = {"name": name, "cookie": COOKIE, **options}
        if options["cookie"] is None:
            del options["cookie"]
        words = [*inside, release.python, SCRIPTS / file, json.dumps(options)]
        super().__init__(name, words, log=log, timeout=PATIENCE, cwd=directory)
        self.await_start()

    def __repr__(self) -> str:
        return f"{self.name} ({self.release.commit})"

    def ask(self, method: str, *arguments: Any) -> Any:
        """Run a method of the program, and return its result."""
        self.tell(json.dumps([method, arguments]))
        answer = json.loads(self.line(method))
        if "error" in answer:
            raise self.failure(f"has failed in {method}:\n{answer['error']}")
        return answer["result"]

    def complaints(self) -> list[str]:
        """The warnings and errors in the log. A busy machine causes those about a blocked event loop."""
        lines = self.log.read_text().splitlines()
        serious = [line for line in lines if line.startswith(("WARNING", "ERROR", "CRITICAL"))]
        return [line for line in serious if BLOCKED_LOOP not in line and REFUSES_VERSION_3 not in line]


def barrel(release: Release, directory: Path, *words: str | Path, status: int = 0) -> str:
    """Run a command of a release, and return all that it has printed."""
    environ = os.environ | {"BARREL_COOKIE": COOKIE, "XDG_DATA_HOME": str(directory)}
    line = [release.python, SCRIPTS / "barrel.py", *words, "--as", OPS]
    done = subprocess.run(line, cwd=directory, env=environ, capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == status, done.stderr
    return done.stdout + done.stderr


def addresses(names: list[str]) -> dict[str, tuple[str, int]]:
    """An address for each node, which stays its own during a restart."""
    return {name: ("127.0.0.1", reserve_port()) for name in names}
