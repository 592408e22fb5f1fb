"""Starts nodes in other OS processes, talks with them, and ends them.

A ``Command`` is any program, such as an old release or ``erl``. A ``Fork`` runs a function of the tests, and starts
much faster.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import select
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any, Self

from harness.waiting import Stuck, block_until

if sys.platform == "win32":
    processes = multiprocessing.get_context("spawn")
else:
    # The fork server imports what a node needs. The imports take most of a node's start.
    processes = multiprocessing.get_context("forkserver")
    processes.set_forkserver_preload(["barrel_p2p.node.node", "barrel_p2p.distribution.connect.carrier_quic"])


def state_and_parent(task: Path) -> list[str]:
    """Of a process or a thread in /proc. One that is gone counts as a zombie."""
    try:
        return (task / "stat").read_text().rpartition(")")[2].split()[:2]
    except OSError:
        return ["Z", ""]


def wait_until_frozen(pid: int) -> None:
    """Linux gives SIGSTOP to one thread. Until that one gets a core, the others still answer messages."""
    threads = Path(f"/proc/{pid}/task")
    block_until(lambda: all(state_and_parent(thread)[0] in "TZ" for thread in threads.glob("*")))


class Command:
    """A program that reads and prints lines, and stops at the end of its input. The end of a ``with`` block kills it.

    The methods block, so async code calls those that wait with ``asyncio.to_thread``.

    Args:
        log: The file for its standard error. Each failure shows the end of it.
        timeout: The seconds that it has for a line and for its stop.
        options: Those of ``subprocess.Popen``.
    """

    def __init__(
        self,
        name: str,
        words: Sequence[str | Path],
        *,
        log: Path | None = None,
        timeout: float | None = None,
        **options: Any,
    ) -> None:
        self.name = name
        self.log = log
        self._timeout = timeout
        self._unread = b""
        with log.open("w") if log else nullcontext(options.pop("stderr", None)) as errors:
            self.process = subprocess.Popen(
                words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, **options
            )

    @property
    def is_running(self) -> bool:
        return self.process.poll() is None

    def await_start(self, greeting: str = "ready") -> None:
        """Wait for its first line. A program that fails to start is killed."""
        try:
            line = self.line("its start")
            assert line == greeting, line
        except BaseException:
            self.close()
            raise

    def tell(self, line: str) -> None:
        self.process.stdin.write(line.encode() + b"\n")
        self.process.stdin.flush()

    def line(self, work: str = "its answer") -> str:
        output = self.process.stdout
        while b"\n" not in self._unread:
            if self._timeout and not select.select([output], [], [], self._timeout)[0]:
                raise self.failure(f"hangs in {work}")
            if not (data := output.read1()):
                raise self.failure(f"has ended in {work}")
            self._unread += data
        line, _, self._unread = self._unread.partition(b"\n")
        return line.decode()

    def failure(self, text: str) -> Stuck:
        tail = f"\nThe end of {self.log}:\n{self.log.read_text()[-3000:]}" if self.log else ""
        return Stuck(f"{self.name} {text}{tail}")

    def signal(self, number: signal.Signals) -> None:
        self.process.send_signal(number)
        if number.name == "SIGSTOP":  # Windows lacks it
            wait_until_frozen(self.process.pid)

    def stop(self) -> None:
        """Stop it gracefully, by ending its input."""
        self.process.stdin.close()
        self._await_success()

    def terminate(self) -> None:
        """Stop it gracefully, by SIGTERM. The program must use ``barrel_p2p.run``."""
        self.process.terminate()
        self._await_success()

    def _await_success(self) -> None:
        try:
            status = self.process.wait(self._timeout)
        except subprocess.TimeoutExpired:
            raise self.failure("hangs in its stop") from None
        if status:
            raise self.failure(f"has ended with status {status}")

    def kill(self) -> None:
        """Its last lines can still be read."""
        self.process.kill()
        self.process.wait()

    def close(self) -> None:
        self.kill()
        for pipe in filter(None, (self.process.stdin, self.process.stdout, self.process.stderr)):
            with suppress(BrokenPipeError):
                pipe.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Fork:
    """A function that runs in an OS process of its own. The first start waits for the fork server."""

    def __init__(self, function: Callable[..., object], *arguments: object) -> None:
        self._process = processes.Process(target=function, args=arguments, daemon=True)
        self._process.start()

    def signal(self, number: signal.Signals) -> None:
        os.kill(self._process.pid, number)
        if number == signal.SIGSTOP:
            wait_until_frozen(self._process.pid)
        if number == signal.SIGKILL:
            self._process.join()  # it holds its port and its data directory until the kernel has ended it

    def kill_now(self) -> None:
        """Kill it without a turn of the event loop."""
        self._process.kill()
        self._process.join()

    async def kill(self) -> None:
        self._process.kill()
        await self.ended()

    async def ended(self) -> int:
        """Wait for its exit status."""
        await asyncio.to_thread(self._process.join)
        return self._process.exitcode
