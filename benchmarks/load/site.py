"""The machines and programs of one combination."""

from __future__ import annotations

import contextlib
import json
import tempfile
import time
from pathlib import Path
from typing import Any, Final

from benchmarks.support import postgres
from benchmarks.support.child import Child, python
from benchmarks.support.hosts import HERE, switched

STORES: Final = ("embedded", "postgres")
HOSTS: Final = 3
DATABASE: Final = HOSTS + 1  # its machine, after that of the callers
LIMIT_S: Final = 1800.0  # for any one step


class Site:
    """The machines, the database and the programs of one part. They end with ``stack``."""

    def __init__(self, stack: contextlib.ExitStack, parent: Path) -> None:
        self._stack = stack
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="load-", dir=parent)))
        self.directory.chmod(0o755)  # for the user of the database
        self.hosts: list[Child] = []
        self._machines = stack.enter_context(switched(DATABASE + 1)).hosts
        self.has_namespaces = HERE not in self._machines

    def start_database(self) -> str:
        """Return its URL."""
        return postgres.start(self._stack, self.directory / "postgres", self._machines[DATABASE])

    def start(self, number: int, *arguments: str) -> Child:
        """Start a program on a machine."""
        child = Child(arguments[0], [*self._machines[number].inside, *python("load.savers", *arguments)])
        self._stack.callback(child.stop)
        child.wait_ready(LIMIT_S)
        return child

    def start_node(self) -> Child:
        number = len(self.hosts)
        machine = min(number, HOSTS)  # All further nodes share the fourth machine.
        options = {
            "name": f"host{number}@{self._machines[machine].address}",
            "cookie": "bench",
            "auto_init": True,
            "contact_nodes": [f"host0@{self._machines[0].address}"],
            "data_dir": str(self.directory / f"host{number}"),
            "discovery_dir": str(self.directory / "discovery"),
        }
        self.hosts.append(self.start(machine, "host", json.dumps(options)))
        return self.hosts[-1]

    def start_hosts(self, stores: dict[str, str | None], idle_timeout: float) -> None:
        for _ in range(HOSTS):
            ask(self.start_node(), "host", stores, idle_timeout)
        for kind in stores:
            self.settle(kind)

    def settle(self, kind: str) -> None:
        """Wait until all hosts are ready and own keys, and no entity runs."""
        deadline = time.monotonic() + LIMIT_S
        while any(ask(host, "status", kind) != [1, len(self.hosts), 0] for host in self.hosts):
            if time.monotonic() > deadline:
                raise TimeoutError(f"the hosts of {kind} are not ready after {LIMIT_S:.0f} s")
            time.sleep(0.1)


def ask(child: Child, *command: Any) -> list[float]:
    return child.ask(json.dumps(command), LIMIT_S)
