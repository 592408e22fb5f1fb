"""The calls that a server defers, because its replies to their node fill the channel. Other nodes are served."""

from __future__ import annotations

import asyncio
import itertools
from collections import OrderedDict
from collections.abc import Callable, Collection, Hashable
from typing import Final

from barrel_p2p.process.backpressure.gates import Gate
from barrel_p2p.process.call import is_one_way
from barrel_p2p.servers.call_queue import Call
from barrel_p2p.term.types import Atom

#: A node, and a method with a limit or else "". A method at its limit must not hold up the others.
_Lane = tuple[Atom, str]


class SlowCallers:
    """``limited`` are the methods that have a ``max_concurrency``.

    Attributes:
        gates: Of the busy channels, by node.
        lanes: The calls that were deferred, oldest first, each with its number.
    """

    __slots__ = ("_due", "_limited", "_numbers", "gates", "lanes")

    def __init__(self, limited: Collection[str]) -> None:
        self._limited: Final = limited
        self._numbers: Final = itertools.count()
        #: These nodes get one turn even at a closed gate, because a stream may close it again before the server looks.
        self._due: Final[set[Atom]] = set()
        self.gates: Final[dict[Atom, Gate]] = {}
        self.lanes: Final[dict[_Lane, OrderedDict[Hashable, tuple[int, Call]]]] = {}

    def gate_opened(self, node: Atom) -> None:
        del self.gates[node]
        if self.has_calls_of(node):
            self._due.add(node)

    def holds(self, call: Call) -> bool:
        lane = self._lane_of(call)
        _, tag = call.message[1]
        return lane in self.lanes or (lane[0] in self.gates and not is_one_way(tag))

    def has_calls_of(self, node: Atom) -> bool:
        return any(caller == node for caller, _ in self.lanes)

    def calls(self) -> list[Call]:
        """All calls, oldest first."""
        numbered = sorted(entry for lane in self.lanes.values() for entry in lane.values())
        return [call for _, call in numbered]

    def add(self, call: Call) -> None:
        calls = self.lanes.setdefault(self._lane_of(call), OrderedDict())
        calls[call.key] = (next(self._numbers), call)

    def discard(self, call: Call) -> None:
        lane = self._lane_of(call)
        if call.key in self.lanes.get(lane, ()):
            self._due.discard(lane[0])
            del self.lanes[lane][call.key]
            if not self.lanes[lane]:
                del self.lanes[lane]

    def next_call(self, has_room: Callable[[str], bool]) -> Call | None:
        """The oldest call that can begin."""
        heads = [
            next(iter(calls.values()))
            for (node, method), calls in self.lanes.items()
            if (node in self._due or node not in self.gates) and has_room(method)
        ]
        return min(heads)[1] if heads else None

    def awaited_gate(self) -> Gate | None:
        """A gate that a call waits for."""
        return next((self.gates[node] for node, _ in self.lanes if node in self.gates), None)

    async def wait_for_channels(self) -> None:
        """Wait until each channel that is busy now has drained or closed."""
        openings = [gate.future() for gate in self.gates.values()]
        await asyncio.gather(*openings)

    def _lane_of(self, call: Call) -> _Lane:
        caller, _ = call.message[1]
        return caller.node, call.method if call.method in self._limited else ""
