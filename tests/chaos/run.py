"""Start real nodes, break them as planned, and check what they went through: ``make chaos SEED=7 NODES=5 MINUTES=1``.

Each node is an OS process in a network namespace of its own. ``plan.py`` draws the faults, ``worker.py`` is the program
in each node, and ``checks.py`` judges the journals that it writes.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, Final

from chaos.checks import History, failures
from chaos.plan import OF_ONE_NODE, Fault, draw, shape_of
from harness.net.switch import Switch
from harness.net.wire import why_no_namespaces
from harness.os_process import Command

WORKER: Final = Path(__file__).with_name("worker.py")
REST: Final = 3.0  # seconds of load after the last fault
HEALED: Final = 60.0  # seconds until all nodes must agree again; names can take two timeouts of 10 s each
CLOCK: Final = 25  # seconds: nodes whose clocks differ by a minute may refuse each other
ANSWER: Final = 120.0  # seconds for a node to start, to report and to stop on a machine that is busy


class Member:
    """A node that is started again and again in the same directory. ``life`` is the name of the current run."""

    def __init__(self, number: int, switch: Switch, directory: Path, load: str) -> None:
        self.name = f"node{number}"
        self._load = load
        self._number = number
        self._switch = switch
        self._directory = directory
        self._starts = 0
        self.life = ""
        self.command: Command | None = None
        self.in_trouble = asyncio.Lock()
        self.publish()

    def publish(self) -> None:
        """Let the other nodes know the address of this one."""
        draft = self._directory / "draft"
        draft.write_text(self._switch.hosts[self._number].address)
        draft.replace(self._directory / "addresses" / self.name)

    async def start(self) -> None:
        self._starts += 1
        self.life = f"{self.name}#{self._starts:02}"
        words = [*self._switch.hosts[self._number].inside, sys.executable, WORKER, self.life, self._load]
        log = self._directory / f"{self.life}.log"
        self.command = Command(self.life, words, log=log, timeout=ANSWER, cwd=self._directory)
        await asyncio.to_thread(self.command.await_start)

    async def report(self) -> dict[str, Any]:
        self.command.tell("report")
        return json.loads(await asyncio.to_thread(self.command.line))

    async def stop(self) -> None:
        await asyncio.to_thread(self.command.stop)
        self.command.close()

    def kill(self) -> None:
        if self.command is not None:
            self.command.close()


class Run:
    def __init__(self, switch: Switch, directory: Path, load: str = "full") -> None:
        (directory / "addresses").mkdir()
        self._switch = switch
        self.directory = directory
        self.members = [Member(number, switch, directory, load) for number in range(len(switch.hosts))]
        self._losing: list[Fault] = []  # the faults of the network that last
        self._erased: set[str] = set()  # lives whose maps were deleted

    async def perform(self, plan: list[Fault]) -> list[str]:
        """Return what the checks found."""
        try:
            await asyncio.gather(*(member.start() for member in self.members))
            async with asyncio.TaskGroup() as group:
                for fault in plan:
                    group.create_task(self.suffer(fault))
            await asyncio.sleep(REST)
            for member in self.members:
                member.command.tell("quiet")
            found = await self._judge()
            await asyncio.gather(*(member.stop() for member in self.members))
            return found
        finally:
            for member in self.members:
                member.kill()

    async def suffer(self, fault: Fault) -> None:
        await asyncio.sleep(fault.at)
        print(fault, flush=True)
        if fault.kind in OF_ONE_NODE:
            member = self.members[fault.nodes[0]]
            async with member.in_trouble:  # a busy machine can be late
                await self._break(member, fault)
        else:
            self._losing.append(fault)
            self._lose()
            await asyncio.sleep(fault.lasts)
            self._losing.remove(fault)
            self._lose()

    async def _break(self, member: Member, fault: Fault) -> None:
        match fault.kind:
            case "kill":
                member.kill()
                await asyncio.sleep(fault.lasts)
                await member.start()
            case "erase":
                member.kill()
                self._erased.update(path.stem for path in self.directory.glob(f"{member.name}#*.jsonl"))
                shutil.rmtree(self.directory / member.name / "maps")
                await asyncio.sleep(fault.lasts)
                await member.start()
            case "restart":
                await member.stop()
                await asyncio.sleep(fault.lasts)
                await member.start()
            case "freeze":
                member.command.signal(signal.SIGSTOP)
                await asyncio.sleep(fault.lasts)
                member.command.signal(signal.SIGCONT)
            case "clock":
                member.command.tell(f"clock {CLOCK}")
                await asyncio.sleep(fault.lasts)
                member.command.tell("clock 0")
            case "address":
                self._switch.move(fault.nodes[0])
                member.publish()

    def _lose(self) -> None:
        """Make the switch lose and delay packets as the lasting faults say."""
        size = len(self.members)
        cuts = {cut for fault in self._losing for cut in fault.cuts(size)}
        for number in range(size):
            share = max((fault.share for fault in self._losing if number in fault.nodes), default=0.0)
            self._switch.lose(number, to={other for source, other in cuts if source == number}, share=share)
            self._switch.shape(number, shape_of(number, self._losing))

    async def _judge(self) -> list[str]:
        """Check again and again while the nodes recover."""
        living = {member.name: member.life for member in self.members}
        start = time.monotonic()
        before: list[str] = []
        while True:
            reports = await asyncio.gather(*(member.report() for member in self.members))
            found = failures(History(self.directory, living, dict(zip(living, reports, strict=True)), self._erased))
            passed = time.monotonic() - start
            if not found:
                last = ", ".join(text.partition(":")[0] for text in before) or "all at once"
                print(f"All nodes had recovered {passed:.1f} s after the load. The last checks to hold: {last}.")
            if not found or passed > HEALED:
                return found
            before = found
            await asyncio.sleep(1)


def run(plan: list[Fault], nodes: int, directory: Path) -> list[str]:
    with Switch(nodes) as switch:
        return asyncio.run(Run(switch, directory).perform(plan))


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--seed", type=int, default=random.randrange(10_000))
    parser.add_argument("--nodes", type=int, default=4)
    parser.add_argument("--minutes", type=float, default=1.0)
    options = parser.parse_args()
    if reason := why_no_namespaces():
        sys.exit(f"make chaos can't run here: {reason}")
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background jobs ignore it
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))  # asyncio then cancels the run
    again = f"make chaos SEED={options.seed} NODES={options.nodes} MINUTES={options.minutes:g}"
    print(again, flush=True)
    directory = Path(tempfile.mkdtemp(prefix="chaos-"))
    try:
        found = run(draw(options.seed, options.nodes, options.minutes * 60), options.nodes, directory)
    except KeyboardInterrupt:
        sys.exit(f"\nStopped. Journals and logs: {directory}")
    except Exception:
        print(f"\nThe run broke off. Repeat it with: {again}\nJournals and logs: {directory}", flush=True)
        raise
    if found:
        print("", *(f"FAILED {text}" for text in found), f"Repeat it with: {again}", sep="\n")
        sys.exit(f"Journals and logs: {directory}")
    shutil.rmtree(directory)
    print("All checks hold.")


if __name__ == "__main__":
    main()
