"""The hosts of a run, each an OS process in a network namespace of its own, and all that they have reported."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import time
from asyncio.subprocess import PIPE, Process
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import Any, Final

from chaos.entities.checks import Append, Phase, Save
from chaos.entities.load import BUSY
from harness.net.switch import Switch
from harness.storage.postgres import Postgres
from harness.waiting import Stuck, until

PROGRAM: Final = Path(__file__).with_name("program.py")
PLACES: Final = 4  # on the switch: three hosts, and the successor of one
DATABASE: Final = PLACES  # the place of the database
TIMEOUT: Final = 100.0  # seconds for anything that must happen, on a machine that is busy


async def wait_for(condition: Callable[[], object], what: str) -> None:
    await until(condition, TIMEOUT, step=0.1, what=what)


class Host:
    """A node that is started again and again in the same directory. ``life`` is the name of the current run.

    It streams its events and its log, so the event loop must own its pipes. That rules out the harness's ``Command``.
    """

    process: Process

    def __init__(self, cluster: Cluster, name: str, place: int) -> None:
        self._cluster = cluster
        self._readers: asyncio.Future[Any] | None = None
        self._unanswered = 0
        self.name = self.life = name
        self.place = place
        self.data_dir = cluster.directory / name
        self.ready_file = cluster.directory / f"{name}.ready"
        self.acknowledged: dict[str, float] = {}  # when the last acknowledged append to each key began
        self.lists: dict[str, list[int]] = {}
        (cluster.directory / "addresses" / name).write_text(cluster.switch.hosts[place].address)

    @property
    def is_running(self) -> bool:
        return self._readers is not None

    async def start(self, *, contact: Host | None = None, load: bool = True) -> None:
        cluster, number = self._cluster, next(self._cluster.starts)
        self.life = f"{self.name}#{number}"
        self.ready_file.unlink(missing_ok=True)
        options = {
            "name": f"{self.name}@chaos",
            "data_dir": str(self.data_dir),
            "ready_file": str(self.ready_file),
            "contact_nodes": [f"{(contact or cluster.hosts[0]).name}@chaos"],
            **cluster.options,
        }
        self.process = await asyncio.create_subprocess_exec(
            *(*cluster.switch.hosts[self.place].inside, *cluster.pinned),
            *(cluster.python, PROGRAM, str(number), json.dumps(options)),
            cwd=cluster.directory,
            env={**os.environ, "PYTHONPATH": str(PROGRAM.parents[2])},
            stdin=PIPE,
            stdout=PIPE,
            stderr=PIPE,
            limit=1 << 24,
        )
        self._unanswered = 1
        self._readers = asyncio.gather(self._read_events(), self._copy_log())
        await self._until_done("has started")
        if load:
            await self.tell(f"load {cluster.rate}")

    async def tell(self, command: str) -> None:
        assert self.process.stdin is not None
        self._unanswered += 1
        self.process.stdin.write(f"{command}\n".encode())
        await self._until_done(f"has finished `{command}`")

    async def stop(self) -> None:
        """End the node in order."""
        assert self.process.stdin is not None
        self.process.stdin.close()
        await wait_for(lambda: self.process.returncode is not None, f"{self.life} has stopped")
        await self.kill()
        if self.process.returncode:
            raise Stuck(f"{self.life} ended with status {self.process.returncode}")

    async def kill(self) -> None:
        readers, self._readers = self._readers, None
        if readers is not None:
            if self.process.returncode is None:
                self.process.kill()
            await asyncio.gather(self.process.wait(), readers)

    def has_answers(self, since: float) -> bool:
        self._check_alive()
        return all(self.acknowledged.get(key, 0) > since for key in BUSY)

    def _check_alive(self) -> None:
        if self.process.returncode is not None:
            raise Stuck(f"{self.life} ended by itself, with status {self.process.returncode}")

    async def _until_done(self, what: str) -> None:
        await wait_for(lambda: self._check_alive() or not self._unanswered, f"{self.life} {what}")

    async def _read_events(self) -> None:
        assert self.process.stdout is not None
        appends = self._cluster.appends
        while (line := await self.process.stdout.readline()).endswith(b"\n"):
            event = json.loads(line)
            match event["what"]:
                case "began":
                    appends[event["item"]] = Append(self.life, event["key"], event["item"], event["at"])
                case "ended":
                    append = appends[event["item"]]
                    append.ended, append.fate, append.answer = event["at"], event["fate"], event.get("answer", ())
                    if append.fate == "acknowledged":
                        self.acknowledged[append.key] = append.began
                case "saved":
                    self._cluster.saves.append(Save(event["key"], event["process"], event["began"], event["at"]))
                case "list":
                    self.lists[event["key"]] = event["items"]
                case "broken":
                    self._cluster.broken.append(event["text"])
                case "done":
                    self._unanswered -= 1

    async def _copy_log(self) -> None:
        """The host can't write the file itself while its disk is full."""
        assert self.process.stderr is not None
        with (self._cluster.directory / f"{self.life}.log").open("wb", buffering=0) as log:
            while data := await self.process.stderr.read(1 << 16):
                log.write(data)


class Cluster:
    """Three hosts. The first is the contact node of all, also of itself."""

    def __init__(self, switch: Switch, directory: Path, python: str, database: Postgres | None) -> None:
        (directory / "addresses").mkdir()
        self.switch = switch
        self.directory = directory
        self.python = python
        self.database = database
        self.options = {} if database is None else {"entity_store": database.new_schema()}
        self.pinned: Sequence[str] = ()  # the start of a command that keeps a host on one core
        self.rate = 0.0  # appends a second of each host to the crowd, for each unit of the core's speed
        self.starts = itertools.count(1)
        self.appends: dict[int, Append] = {}
        self.saves: list[Save] = []
        self.broken: list[str] = []  # what the hosts have noticed themselves
        self.phases: list[Phase] = []
        self._names = (f"host{number}" for number in itertools.count())
        self.hosts: list[Host] = []
        for _ in range(3):
            self.add()

    def add(self) -> Host:
        """Add a host with a new name and an empty disk. It doesn't run yet."""
        place = min(set(range(PLACES)) - {host.place for host in self.hosts})
        self.switch.move(place)
        self.hosts.append(Host(self, next(self._names), place))
        return self.hosts[-1]

    def phase(self, name: str, *, without: Collection[Host] = ()) -> None:
        """From now on the calls of the running hosts have to succeed, ``without`` those that can't be served."""
        served = [host.life for host in self.hosts if host.is_running and host not in without]
        self.phases.append(Phase(name, time.monotonic(), served))
        with (self.directory / "phases.log").open("a") as log:
            print(time.strftime("%X"), name, file=log)

    def cut(self, *links: tuple[int, int]) -> None:
        """Lose all packets between these pairs of places, and no others."""
        ways = {*links, *((other, one) for one, other in links)}
        for place in range(len(self.switch.hosts)):
            self.switch.lose(place, to={other for one, other in ways if one == place})

    async def recover(self) -> None:
        """Wait until each running host has appended to each busy key."""
        since = time.monotonic()
        hosts = [host for host in self.hosts if host.is_running]
        await wait_for(lambda: all(host.has_answers(since) for host in hosts), "the calls of all hosts succeed")

    async def start(self, *, load: bool = True) -> None:
        await asyncio.gather(*(host.start(load=load) for host in self.hosts if not host.is_running))

    async def kill(self) -> None:
        await asyncio.gather(*(host.kill() for host in self.hosts))
