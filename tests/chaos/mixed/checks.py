"""Compares a cluster with the state that its story must lead to."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from itertools import permutations
from typing import Any, Final, NamedTuple

from chaos.mixed.peer import Peer
from chaos.mixed.story import Story

FIRST_PROBE: Final = 1_000_000  # the number of the first broadcast after the story, above those of its steps
NEW_CHANNEL_S: Final = 2  # Erlang nodes refuse streams on a new connection.

State = dict[str, Any]


class Violation(NamedTuple):
    kind: str
    details: str


def of_states(story: Story, replies: dict[Peer, State | str], runs: list[Peer]) -> Iterator[Violation]:
    """``replies`` has what each living node has answered to ``state``. ``runs`` includes the ended runs."""
    states = {}
    for peer, reply in replies.items():
        if isinstance(reply, str):
            yield Violation("hang" if peer.process.returncode is None else "crash", f"{peer.label}: {reply}")
        else:
            states[peer] = reply
            yield from _of_state(story, peer, reply)
            yield from _of_monitors(story, peer)
    for kind in ("map", "owners"):
        views = {peer.label: state[kind] for peer, state in states.items()}
        if len(set(map(str, views.values()))) > 1:
            yield Violation(kind, f"the nodes differ: {views!s:.300}")
    for step in story.steps:
        if step.verb == "remind" and not any(_has_fired(peer, step.arguments[0]) for peer in runs):
            yield Violation("reminder", f"{step.arguments[0]} never fired")


def _has_fired(peer: Peer, reminder: int) -> bool:
    """An Erlang node reports ``unheard`` for a reminder that its library has fired before its program subscribed."""
    return bool(peer.events["fired", reminder] or peer.events["unheard", reminder])


def _of_state(story: Story, peer: Peer, state: State) -> Iterator[Violation]:
    services = {(node, name, service.metadata) for (node, name), service in story.services.items()}
    yield from _of_set("members", peer, set(state["members"]), story.living)
    yield from _of_set("services", peer, set(map(tuple, state["services"])), services)
    values = dict(state["map"])
    lost = {key: write for key, write in story.writes.items() if values.get(key) != write.value}
    if lost:
        yield Violation("map", f"{peer.label} has {values}, but the last writes were {lost}")
    leader = min(story.candidates, default=None)
    if state["leader"] != leader or state["leads"] != (peer.name == leader):
        yield Violation("leader", f"{peer.label} names {state['leader']} (leads: {state['leads']}), and not {leader}")
    if not state.get("ready", True):
        yield Violation("ready", f"{peer.label} isn't ready")


def _of_set(kind: str, peer: Peer, seen: set[Any], expected: set[Any]) -> Iterator[Violation]:
    if seen != expected:
        yield Violation(kind, f"{peer.label} lacks {sorted(expected - seen)}, and has {sorted(seen - expected)}")


def _of_monitors(story: Story, peer: Peer) -> Iterator[Violation]:
    """The monitor of a living process may fire too, because a fault may have cost its connection."""
    for monitor, process in peer.monitors.items():
        count = peer.events["down", monitor]
        if count > 1 or (count == 0 and process in story.ended):
            yield Violation("monitor", f"{peer.label}: monitor {monitor} of process {process} fired {count} times")


async def of_traffic(story: Story, peers: list[Peer]) -> list[Violation]:
    """A settled cluster must deliver each broadcast once, and carry calls and streams between all nodes."""
    broadcasts = range(FIRST_PROBE, FIRST_PROBE + len(peers))
    for number, peer in zip(broadcasts, peers, strict=True):
        await peer.ask("broadcast", number)
    pairs = list(permutations(peers, 2))
    for peer, other in pairs:
        if peer.library == other.library == "erlang":  # They never reconnect by themselves.
            await peer.ask("connect", other.name)
    await asyncio.sleep(NEW_CHANNEL_S)
    found = [violation for peer, other in pairs if (violation := await _of_path(story, peer, other))]
    for peer in peers:
        missed = [number for number in broadcasts if not peer.events["heard", number]]
        repeated = [number for (event, number), count in peer.events.items() if event == "heard" and count > 1]
        if missed or repeated:
            found.append(Violation("broadcast", f"{peer.label} missed {missed}, and heard {repeated} twice"))
    return found


async def _of_path(story: Story, peer: Peer, other: Peer) -> Violation | None:
    for (node, name), service in story.services.items():
        if node == other.name and (reply := await peer.ask("call", name, node)) != service.process:
            return Violation("call", f"{peer.label} to {other.label}: {reply}")
    if (reply := await peer.ask("stream", other.name, 50_000)) is not True:
        return Violation("stream", f"{peer.label} to {other.label}: {reply}")
    return None


def of_logs(runs: list[Peer]) -> Iterator[Violation]:
    for log_file in sorted({peer.log_file for peer in runs if peer.library == "python"}):
        errors = [line for line in log_file.read_text().splitlines() if " ERROR " in line]
        for line in errors[:3]:
            yield Violation("log", f"{log_file.name}: {line:.200}")
