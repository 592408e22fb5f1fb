"""The calls that a server defers, because its replies to their node fill the channel. Other nodes are served.

The *gate* of a channel is closed while the channel is busy. The calls of its node then wait here in *lanes*, and begin
oldest first once it opens. Only a pool has *late* calls: these can't meet their deadlines, and go last.
"""

from __future__ import annotations

import asyncio
import itertools
from collections import deque
from collections.abc import Callable, Collection, Hashable, Mapping
from math import inf
from operator import attrgetter
from typing import Final

from barrel_p2p.process.backpressure.gates import Gate, Progress
from barrel_p2p.process.call import is_one_way
from barrel_p2p.servers.call_queue import NO_DEADLINE, Call, CallOrder, Deadline, Overload, Run
from barrel_p2p.term.types import Atom

#: A node, and a method with a limit or else "". A method at its limit must not hold up the others.
_Lane = tuple[Atom, str]
_ARRIVAL: Final = attrgetter("arrival")


class SlowCallers:
    """Defers the calls of nodes that read their replies slowly.

    Args:
        limited: The methods that have a ``max_concurrency``.
        deadlines: Of the waiting calls.
        is_pool: The calls have no order, so those that can't meet their deadlines may go last.

    Attributes:
        gates: Of the busy channels, by node.
        lanes: The deferred calls.
    """

    __slots__ = ("_arrivals", "_deadlines", "_due", "_is_pool", "_limited", "_times", "gates", "lanes")

    def __init__(self, limited: Collection[str], deadlines: Mapping[Hashable, Deadline], *, is_pool: bool) -> None:
        self._limited: Final = limited
        self._deadlines: Final = deadlines
        self._is_pool: Final = is_pool
        self._arrivals: Final = itertools.count()
        #: These nodes get one turn even at a closed gate, because a stream may close it again before the server looks.
        self._due: Final[set[Atom]] = set()  # until they have had that turn
        self._times: Final[dict[Atom, ReplyTimes]] = {}  # until no call of the node waits or runs
        self.gates: Final[dict[Atom, Gate]] = {}  # until the gate opens
        self.lanes: Final[dict[_Lane, CallOrder]] = {}

    @property
    def is_idle(self) -> bool:
        return not (self.gates or self.lanes or self._times)

    def gate_closed(self, node: Atom, gate: Gate) -> None:
        self.gates[node] = gate
        if not self._is_pool or gate.progress is None:
            return
        times = self._times.get(node)
        if times is None or times.progress is not gate.progress:
            self._times[node] = ReplyTimes(gate.progress)
        else:
            times.channel_filled()

    def gate_opened(self, node: Atom, now: float) -> None:
        del self.gates[node]
        if self.has_calls_of(node):
            self._due.add(node)
        if node in self._times:
            self._times[node].channel_drained(now)

    def times_of(self, call: Call) -> ReplyTimes | None:
        node, _ = self._lane_of(call)
        return self._times.get(node)

    def forget_idle_nodes(self) -> None:
        """An overload ends when nothing waits."""
        for node, times in list(self._times.items()):
            if not times.running and node not in self.gates and not self.has_calls_of(node):
                del self._times[node]

    def holds(self, call: Call) -> bool:
        """Whether a call must wait: behind its lane, at a closed gate unless it is a cast, or because it is late."""
        lane = self._lane_of(call)
        node, _ = lane
        _, tag = call.message[1]
        if lane in self.lanes or (node in self.gates and not is_one_way(tag)):
            return True
        return self._deadlines.get(call.key, NO_DEADLINE).at < self._cutoff_of(node)

    def has_calls_of(self, node: Atom) -> bool:
        return any(caller == node for caller, _ in self.lanes)

    def calls(self) -> list[Call]:
        """All calls, oldest first."""
        calls = [call for order in self.lanes.values() for call in (*order.late.values(), *order.timely.values())]
        return sorted(calls, key=_ARRIVAL)

    def add(self, call: Call) -> None:
        call.arrival = next(self._arrivals)
        order = self.lanes.setdefault(self._lane_of(call), CallOrder())
        order.timely[call.key] = call

    def discard(self, call: Call) -> None:
        lane = self._lane_of(call)
        order = self.lanes.get(lane)
        if order is None or not order.discard(call):
            return
        if not order.timely and not order.late:
            del self.lanes[lane]
        if not self.has_calls_of(lane[0]):
            self._due.discard(lane[0])

    def took_turn(self, call: Call) -> None:
        node, _ = self._lane_of(call)
        self._due.discard(node)

    def abandoned(self, is_awaited: Callable[[Call], bool]) -> list[Call]:
        return [call for order in self.lanes.values() for call in order.abandoned(is_awaited)]

    def next_call(self, has_room: Callable[[str], bool], *, has_mail: bool = True) -> Call | None:
        """The oldest timely call that can begin. Otherwise the newest late one, unless the mailbox has messages."""
        timely: list[Call | None] = []
        late: list[Call | None] = []
        for (node, method), order in self.lanes.items():
            if (node in self.gates and node not in self._due) or not has_room(method):
                continue
            times = self._times.get(node)
            timely.append(order.first_timely(self._deadlines, self._cutoff_of(node)))
            if not has_mail and (times is None or not times.runs_late_call):
                late.append(order.newest_late())
        oldest = min(filter(None, timely), key=_ARRIVAL, default=None)
        return oldest or max(filter(None, late), key=_ARRIVAL, default=None)

    def awaited_gate(self) -> Gate | None:
        """A gate that a call waits for."""
        return next((self.gates[node] for node, _ in self.lanes if node in self.gates), None)

    async def wait_for_channels(self) -> None:
        """Wait until each channel that is busy now has drained or closed."""
        openings = [gate.future() for gate in self.gates.values()]
        await asyncio.gather(*openings)

    def _cutoff_of(self, node: Atom) -> float:
        times = self._times.get(node)
        return -inf if times is None else times.overload.cutoff

    def _lane_of(self, call: Call) -> _Lane:
        caller, _ = call.message[1]
        return caller.node, call.method if call.method in self._limited else ""


class ReplyTimes:
    """Follows the deferred calls of one node, from their start until that node has taken their replies.

    For its caller, a pool's call ends only when the reply has arrived. So the time in a busy channel counts like the
    time in a handler, and the rule of ``call_queue.py`` applies: after a missed deadline, calls with too little time
    left go last.

    Attributes:
        running: The calls that have no reply yet.
        runs_late_call: Late calls run one at a time. All at once, their replies would make the next calls late too.
    """

    def __init__(self, progress: Progress) -> None:
        self.progress: Final = progress
        self.overload: Final = Overload()
        self.running = 0
        self.runs_late_call = False
        self._under_way: Final[deque[tuple[int, Run]]] = deque()  # each with the place at which its reply ends

    def began(self, run: Run) -> None:
        self.running += 1
        if run.went_last:
            self.runs_late_call = True

    def replied(self, run: Run) -> None:
        self.running -= 1
        if run.went_last:
            self.runs_late_call = False
        if run.deadline is not NO_DEADLINE:  # A call that began at once has not told its deadline yet.
            self._forget_taken(keep=0)
            self._under_way.append((self.progress.written, run))

    def channel_filled(self) -> None:
        self._forget_taken(keep=0)

    def channel_drained(self, now: float) -> None:
        """Judge the oldest reply that is still under way, or else the one that has just arrived."""
        self._forget_taken(keep=1)
        if self._under_way:
            _, run = self._under_way[0]
            self.overload.record(run, now)

    def _forget_taken(self, *, keep: int) -> None:
        taken = self.progress.taken
        while len(self._under_way) > keep:
            end, _ = self._under_way[0]
            if end > taken:
                return
            self._under_way.popleft()
