"""A random story for a cluster of Erlang and Python nodes, and the state that it must lead to."""

from __future__ import annotations

from dataclasses import dataclass, field
from random import Random
from typing import Any, Final, Literal, NamedTuple

Library = Literal["erlang", "python"]

SERVICES: Final = ["s0", "s1", "s2"]
KEYS: Final = 6  # of the shared map
PAUSE_S: Final = 0.25  # between two steps
WEIGHTS: Final = {
    "register": 6,
    "update": 4,
    "unregister": 1,
    "crash": 2,
    "put": 4,
    "remove": 2,
    "lead": 2,
    "resign": 1,
    "remind": 3,
    "broadcast": 2,
    "call": 2,
    "monitor": 5,
    "stream": 2,
    "stop": 1,
    "kill": 1,
    "freeze": 1,
    "start": 6,
}


class Step(NamedTuple):
    node: str
    verb: str
    arguments: list[Any]


class Service(NamedTuple):
    """A process has the number of the step that has started it. The metadata is that of the last update."""

    process: int
    metadata: int


class Write(NamedTuple):
    node: str
    value: int | None


@dataclass
class Story:
    """The steps, and the state after them.

    Attributes:
        services: By their nodes and names.
        ended: The dead processes.
        writes: The last write of each key, if its writer lives. A write may be lost together with its node.
    """

    libraries: dict[str, Library]
    contacts: list[str]
    living: set[str]
    steps: list[Step] = field(default_factory=list)
    services: dict[tuple[str, str], Service] = field(default_factory=dict)
    ended: set[int] = field(default_factory=set)
    candidates: set[str] = field(default_factory=set)
    writes: dict[int, Write] = field(default_factory=dict)


def invent(seed: int, length: int) -> Story:
    """The contacts are one node of each library. They run again at the end."""
    rng = Random(seed)
    libraries: list[Library] = ["erlang"] * rng.randint(2, 3) + ["python"] * rng.randint(2, 4)
    rng.shuffle(libraries)
    nodes = [f"n{index}@127.0.0.1" for index in range(len(libraries))]
    contacts = [nodes[libraries.index("erlang")], nodes[libraries.index("python")]]
    story = Story(dict(zip(nodes, libraries, strict=True)), contacts, living=set(nodes))
    author = _Author(story, rng, first_fault=length // 4 + 1)
    while len(story.steps) < length:
        author.try_step()
    story.steps += [Step(node, "start", []) for node in contacts if node not in story.living]
    story.living.update(contacts)
    return story


class _Author:
    """Adds the steps that are possible, and notes their effects."""

    def __init__(self, story: Story, rng: Random, first_fault: int) -> None:
        self._story = story
        self._rng = rng
        self._first_fault = first_fault
        self._nodes = list(story.libraries)
        self._thaws_at = dict.fromkeys(self._nodes, 0.0)
        self._hosts: dict[int, str] = {}  # of all processes, including those that are no longer registered

    @property
    def _number(self) -> int:
        return len(self._story.steps) + 1

    @property
    def _now(self) -> float:
        return len(self._story.steps) * PAUSE_S

    def _awake(self) -> list[str]:
        return [node for node in self._nodes if node in self._story.living and self._thaws_at[node] <= self._now]

    def try_step(self) -> None:
        (verb,) = self._rng.choices(list(WEIGHTS), list(WEIGHTS.values()))
        node = self._rng.choice(self._nodes)
        name = self._rng.choice(SERVICES)
        is_possible = node not in self._story.living if verb == "start" else node in self._awake()
        if not is_possible:
            return
        if verb in ("register", "update", "unregister", "crash"):
            arguments = self._change_service(verb, node, name)
        elif verb in ("start", "stop", "kill", "freeze"):
            arguments = self._change_node(verb, node)
        else:
            arguments = self._use_feature(verb, node)
        if arguments is not None:
            self._story.steps.append(Step(node, verb, arguments))

    # Each of these returns the arguments of the step, or None if the step isn't possible.

    def _change_service(self, verb: str, node: str, name: str) -> list[Any] | None:
        services = self._story.services
        if ((node, name) in services) == (verb == "register"):
            return None
        if verb == "register":
            services[node, name] = Service(self._number, self._number)
            self._hosts[self._number] = node
            return [name, self._number]
        if verb == "update":
            services[node, name] = services[node, name]._replace(metadata=self._number)
            return [name, self._number]
        service = services.pop((node, name))
        if verb == "crash":
            self._story.ended.add(service.process)
        return [name]

    def _change_node(self, verb: str, node: str) -> list[Any] | None:
        story = self._story
        if verb == "start":
            story.living.add(node)
            return []
        if self._number < self._first_fault or len(self._awake()) <= 2:
            return None
        if verb == "freeze":
            seconds = self._rng.choice([3, 20])  # within all leases, or beyond them
            self._thaws_at[node] = self._now + seconds + 1
            return [seconds]
        story.living.remove(node)
        story.candidates.discard(node)
        story.ended.update(process for process, host in self._hosts.items() if host == node)
        story.services = {key: service for key, service in story.services.items() if key[0] != node}
        story.writes = {key: write for key, write in story.writes.items() if write.node != node}
        return []

    def _use_feature(self, verb: str, node: str) -> list[Any] | None:
        story = self._story
        match verb:
            case "put":
                key = self._rng.randrange(KEYS)
                story.writes[key] = Write(node, self._number)
                return [key, self._number]
            case "remove":
                key = self._rng.randrange(KEYS)
                story.writes[key] = Write(node, None)
                return [key]
            case "lead" if node not in story.candidates:
                story.candidates.add(node)
                return []
            case "resign" if node in story.candidates:
                story.candidates.remove(node)
                return []
            case "remind":
                return [self._number, self._rng.randint(1, 10)]
            case "broadcast":
                return [self._number]
            case "call" | "monitor" if story.services:
                host, name = self._rng.choice(sorted(story.services))
                return [name, host, self._number] if verb == "monitor" else [name, host]
            case "stream":
                other = self._rng.choice([other for other in self._nodes if other != node])
                return [other, self._rng.choice([10, 3000, 200_000])]
        return None
