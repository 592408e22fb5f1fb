"""One run of a node, as an OS process.

It reads lines of ``[id, verb, *arguments]`` in JSON. It writes ``["reply", id, value]``, or ``[event, number]``.
"""

from __future__ import annotations

import asyncio
import json
import signal
import sys
import time
from collections import Counter
from pathlib import Path
from subprocess import PIPE
from typing import Any, Final

from chaos.mixed.story import Library

PYTHON_NODE: Final = Path(__file__).with_name("python_node.py")
ERLANG_NODE: Final = Path(__file__).with_name("erlang_node.erl")
ANSWER_S: Final = 30  # A node that takes longer for a step hangs.
STARTED: Final = 0  # the id of the first reply, which nobody has asked for

#: The documented flags, a log on standard error, and the folder in which the Python nodes publish their addresses.
ERLANG_FLAGS: Final = """
    +S 1 +sbwt none -noshell -pa .. -s erlang_node main -setcookie secret -connect_all false
    -proto_dist barrel_p2p -epmd_module barrel_p2p_epmd -start_epmd false
    -kernel logger [{handler,default,logger_std_h,#{config=>#{type=>standard_error}}}]
    -barrel_p2p dist_cookie secret discovery_dir "../data/discovery" discovery_backends [barrel_p2p_discovery_file]
"""


class Peer:
    """``folder`` has the data and the logs of all nodes, and ``story.log`` with all that they were told and have said.

    Attributes:
        events: How often it has reported each ``(event, number)``.
        monitors: The process that each of its monitors watches.
        output: The task that reads its output. It ends with the process.
    """

    process: asyncio.subprocess.Process
    output: asyncio.Task[None]

    def __init__(self, name: str, library: Library, folder: Path) -> None:
        self.name = name
        self.library = library
        self.label = f"{name.partition('@')[0]}({library})"
        self.log_file = folder / f"{name.partition('@')[0]}.log"
        self.events: Counter[tuple[str, int]] = Counter()
        self.monitors: dict[int, int] = {}
        self._folder = folder
        self._replies: dict[int, asyncio.Future[Any]] = {STARTED: asyncio.Future()}

    async def start(self, contacts: list[str]) -> None:
        if self.library == "python":
            directory = self._folder
            command = [sys.executable, str(PYTHON_NODE), self.name, *contacts]
        else:
            directory = self._folder / self.name
            directory.mkdir(exist_ok=True)
            command = ["erl", "-name", self.name, *ERLANG_FLAGS.split(), "contact_nodes", str(contacts)]
        with self.log_file.open("a") as log:
            self.process = await asyncio.create_subprocess_exec(
                *command, cwd=directory, stdin=PIPE, stdout=PIPE, stderr=log
            )
        self.output = asyncio.create_task(self._read())
        await self._reply(STARTED)

    async def ask(self, verb: str, *arguments: Any) -> Any:
        """Let the node take a step. A failure is a text that begins with ``error``."""
        number = len(self._replies)
        self._replies[number] = asyncio.Future()
        self._log("gets", number, verb, *arguments)
        self.process.stdin.write(json.dumps([number, verb, *arguments]).encode() + b"\n")
        return await self._reply(number)

    def send_signal(self, number: signal.Signals) -> None:
        if self.process.returncode is None:
            self._log(number.name)
            self.process.send_signal(number)

    async def _reply(self, number: int) -> Any:
        reply = self._replies[number]
        await asyncio.wait([reply, self.output], timeout=ANSWER_S, return_when=asyncio.FIRST_COMPLETED)
        return reply.result() if reply.done() else "error: no answer"

    async def _read(self) -> None:
        async for line in self.process.stdout:
            self._log("says", line.decode().strip())
            match json.loads(line) if line.startswith(b'["') else None:
                case "reply", number, value:
                    self._replies[number].set_result(value)
                case event, number:
                    self.events[event, number] += 1

    def _log(self, *words: Any) -> None:
        now = time.time()
        clock = time.strftime("%T", time.localtime(now))
        with (self._folder / "story.log").open("a") as file:
            print(f"{clock}.{int(now % 1 * 1000):03}", self.label, *words, file=file)
