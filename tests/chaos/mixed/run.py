"""Play random stories on real nodes of both libraries, and check the outcome: ``make chaos-mixed SEEDS="1 2 3"``.

It needs OTP 27 or later on the PATH, and the compiled Erlang library in ``ERL_LIBS``. A seed fixes the steps, but not
their timing. The nodes dial port 4433 for a node without an address, so give each run a network namespace.
"""

from __future__ import annotations

import argparse
import asyncio
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from signal import SIGCONT, SIGKILL, SIGSTOP, SIGTERM
from typing import Final

from chaos.mixed import checks
from chaos.mixed.checks import Violation
from chaos.mixed.peer import ERLANG_NODE, Peer
from chaos.mixed.story import PAUSE_S, SERVICES, Library, Step, Story, invent

JOIN_S: Final = 2  # before the first step
STOP_S: Final = 120  # A graceful stop has a deadline of 115 s.
SETTLE_S: Final = 50  # Nodes compare their maps every 30 s.
STEADY_POLLS: Final = 3  # in a row, a second apart, that must find no violation
FAULTS: Final = ("stop", "kill", "freeze", "start")
HAS_LIBRARY: Final = "halt(case code:which(barrel_p2p) of non_existing -> 1; _ -> 0 end)."


class Cluster:
    """The nodes of one story. With ``only``, all of them run that library."""

    def __init__(self, story: Story, only: Library | None, folder: Path) -> None:
        self._story = story
        self._only = only
        self._folder = folder
        self._living: dict[str, Peer] = {}
        self._runs: list[Peer] = []
        self._background: list[asyncio.Task[None]] = []
        self._found: list[Violation] = []

    async def play(self) -> list[Violation]:
        try:
            for node in dict.fromkeys([*self._story.contacts, *self._story.libraries]):
                await self._start(node)
            await asyncio.sleep(JOIN_S)
            for step in self._story.steps:
                await self._take(step)
                await asyncio.sleep(PAUSE_S)
            await asyncio.gather(*self._background)
            self._found += await self._settle()
            if not any(violation.kind in ("members", "hang", "crash") for violation in self._found):
                self._found += await checks.of_traffic(self._story, list(self._living.values()))
        finally:
            for peer in self._runs:
                peer.send_signal(SIGKILL)
            await asyncio.gather(*(peer.process.wait() for peer in self._runs))
        return [*self._found, *checks.of_logs(self._runs)]

    async def _take(self, step: Step) -> None:
        if step.verb == "start":
            await self._start(step.node)
        elif step.verb in ("stop", "kill"):
            await self._end(step)
        elif step.verb == "freeze":
            self._background.append(asyncio.create_task(_freeze(self._living[step.node], *step.arguments)))
        elif step.verb in ("call", "monitor", "stream"):
            self._background.append(asyncio.create_task(_attempt(self._living[step.node], step)))
        else:
            peer = self._living[step.node]
            reply = await peer.ask(step.verb, *step.arguments)
            if reply != "ok":
                self._found.append(Violation("step", f"{peer.label} {step.verb} {step.arguments}: {reply}"))

    async def _start(self, node: str) -> None:
        peer = self._living[node] = Peer(node, self._only or self._story.libraries[node], self._folder)
        await peer.start(self._story.contacts)
        self._runs.append(peer)

    async def _end(self, step: Step) -> None:
        peer = self._living.pop(step.node)
        peer.send_signal(SIGTERM if step.verb == "stop" else SIGKILL)
        await asyncio.wait([peer.output], timeout=STOP_S)
        if not peer.output.done():
            self._found.append(Violation("hang", f"{peer.label} doesn't stop"))
            peer.send_signal(SIGKILL)

    async def _settle(self) -> list[Violation]:
        """Wait until the expected state holds steadily. Return what is still wrong after ``SETTLE_S``."""
        deadline = time.monotonic() + SETTLE_S
        good_polls = 0
        while good_polls < STEADY_POLLS:
            replies = {peer: await peer.ask("state", SERVICES) for peer in self._living.values()}
            violations = list(checks.of_states(self._story, replies, self._runs))
            if violations and time.monotonic() >= deadline:
                return violations
            good_polls = 0 if violations else good_polls + 1
            await asyncio.sleep(1)
        return []


async def _freeze(peer: Peer, seconds: float) -> None:
    peer.send_signal(SIGSTOP)
    await asyncio.sleep(seconds)
    peer.send_signal(SIGCONT)


async def _attempt(peer: Peer, step: Step) -> None:
    """Take a step that may fail during a fault. The reply to ``monitor`` is the process that it watches."""
    reply = await peer.ask(step.verb, *step.arguments)
    if step.verb == "monitor" and isinstance(reply, int):
        peer.monitors[step.arguments[-1]] = reply


def run(seed: int, only: Library | None, steps: int) -> list[Violation]:
    """Play one story, and print its outcome. The logs are kept only if it has failed."""
    story = invent(seed, steps)
    folder = Path(tempfile.mkdtemp(prefix=f"mixed-{seed}-"))
    subprocess.run(["erlc", "-o", folder, ERLANG_NODE], check=True)
    found = asyncio.run(Cluster(story, only, folder).play())
    libraries = " ".join(only or library for library in story.libraries.values())
    faults = ", ".join(f"{step.verb} {step.node.partition('@')[0]}" for step in story.steps if step.verb in FAULTS)
    print(f"seed {seed} ({libraries}; {faults}): {f'FAILED, see {folder}' if found else 'ok'}")
    for violation in found:
        print(f"    {violation.kind}: {violation.details.replace('@127.0.0.1', '')}")
    if not found:
        shutil.rmtree(folder)
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seeds", type=int, nargs="+")
    parser.add_argument("--only", choices=["erlang", "python"], help="let all nodes run this library")
    parser.add_argument("--blame", action="store_true", help="repeat a failed story with each library alone")
    parser.add_argument("--steps", type=int, default=80)
    options = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    if shutil.which("erl") is None or subprocess.call(["erl", "-noshell", "-eval", HAS_LIBRARY]):
        sys.exit("this needs OTP 27 or later on the PATH, and the compiled Erlang library barrel_p2p in ERL_LIBS")
    failed = []
    for seed in options.seeds:
        if run(seed, options.only, options.steps):
            failed.append(seed)
            for library in ("erlang", "python") if options.blame else ():
                run(seed, library, options.steps)
    sys.exit(f"failed seeds: {failed}" if failed else None)


if __name__ == "__main__":
    main()
