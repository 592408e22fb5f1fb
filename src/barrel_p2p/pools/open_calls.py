"""The calls that this node has sent to instances, and the caller's side of the protocol in ``wire``.

A call is *young* at first, which costs one entry in a dict. If it stays open for a whole tick, it becomes *slow*: its
instance learns its deadline, and says whether it waits. ``Moves`` then looks for a free instance, and ``Silence``
watches the node. The caller sends a *want* to other instances, and withdraws the waiting call when one says ``FREE``.
"""

from __future__ import annotations

from collections import defaultdict
from contextvars import Context
from functools import partial
from itertools import islice
from typing import Any, Final

from msgspec import Struct

from barrel_p2p._native import Waiter
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.membership.service import Membership
from barrel_p2p.pools.instance import Instance
from barrel_p2p.pools.moves import ANY_INSTANCE, Criteria, Moves
from barrel_p2p.pools.occupancy import Occupancy
from barrel_p2p.pools.picker import Picker
from barrel_p2p.pools.silence import Silence
from barrel_p2p.pools.wire import ASK, BEGUN, CANCEL, FREE, LACKS, SERVICE, WAITS, WANT, WITHDRAW, Wire
from barrel_p2p.process.call import NamedCall
from barrel_p2p.process.reasons import NOCONNECTION
from barrel_p2p.process.signals import Down, Monitor
from barrel_p2p.servers.method_calls import name_in
from barrel_p2p.support.clock import Timers
from barrel_p2p.term.types import Atom, Pid, Reference

TICK_S: Final = 0.02  # Many round trips in a data centre, so a move is cheap beside the wait that it ends.
#: The calls that become slow in one tick. Thousands of quick calls at once also wait, but asking about each would cost
#: as much as handling it.
ASKS_PER_TICK: Final = 16
URGENT_FRACTION: Final = 0.5  # With less of its timeout left, a call becomes slow regardless of that limit.
NO_TIMEOUT_S: Final = 1e9  # Erlang's floats have no infinity.
NO_METHOD: Final = Atom("")

_Key = tuple[Picker, Atom]  # a pool and a method


class _Slow(Struct):
    call: NamedCall
    key: _Key
    instance: Instance
    since: float
    is_retry: bool
    criteria: Criteria


class OpenCalls:
    """The calls of this node to pools that have no answer yet.

    A caller reports each attempt with ``begin`` and ``end``.
    """

    def __init__(self, context: ServiceContext, membership: Membership, wire: Wire) -> None:
        self._context = context
        self._wire = wire
        self._timers = Timers(context)
        self._young: Final[dict[NamedCall, tuple[Picker, Instance, bool]]] = {}  # with ``is_retry``
        self._is_ticking = False
        self._oldest: set[Monitor | None] = set()  # of the young calls at the last tick
        self._slow: dict[Reference, _Slow] = {}
        self._moves: dict[_Key, Moves] = {}
        self._will_update = False
        self._occupancy = Occupancy(wire)
        self.silence: Final = Silence(context, membership)
        wire.listen(self._received, WAITS, BEGUN, FREE, LACKS)

    def stop(self) -> None:
        self._timers.close()
        self._moves.clear()
        self.silence.stop()

    def begin(self, call: NamedCall, picker: Picker, instance: Instance, is_retry: bool) -> None:
        picker.shift(instance, 1)
        if picker.counts_methods:
            self._occupancy.begin(call, picker.indexed(), instance)
        self._young[call] = (picker, instance, is_retry)
        if not self._is_ticking:
            self._start_ticking()

    def end(self, call: NamedCall, picker: Picker, instance: Instance) -> Instance | None:
        """Return the instance that the call was to move to."""
        picker.shift(instance, -1)
        if picker.counts_methods:
            self._occupancy.end(call, instance)
        if self._young.pop(call, None) is not None:
            return None
        assert call.monitor is not None
        self.silence.end(instance.node)
        ref = call.monitor.ref
        return self._waits_no_longer(ref, self._slow.pop(ref))

    def has_waiting_calls(self, pool: Picker) -> bool:
        return any(picker is pool for picker, _ in self._moves)

    def calls_to(self, node: Atom) -> list[NamedCall]:
        slow = [each.call for each in self._slow.values() if each.instance.node == node]
        return slow + [call for call, (_, instance, _) in self._young.items() if instance.node == node]

    def fail_calls_to(self, node: Atom) -> None:
        """Let them raise ``NodeDown``, although the connection is open."""
        for call in self.calls_to(node):
            fail_attempt(call)

    def connection_changed(self, node: Atom) -> None:
        """A ``want`` needs a channel, and may have been lost with an earlier one."""
        self._occupancy.connection_changed(node)
        for (picker, method), moves in list(self._moves.items()):
            instance = picker.instances.get(node)
            if instance is not None and instance in moves.wanted and instance.is_healthy:
                self._want(instance, method)

    def update_wants(self) -> None:
        """The waiting calls or the instances have changed."""
        if self._moves and not self._will_update:
            self._will_update = True
            Context().run(self._context.call_soon, self._update_wants)

    # --- slow calls ---------------------------------------------------------------------------------------------------

    def _start_ticking(self) -> None:
        self._is_ticking = True
        Context().run(self._timers.start, "tick", TICK_S, self._tick)  # The timer belongs to no process.

    def _tick(self) -> None:
        now = self._context.now()
        questions: defaultdict[Pid, list[tuple[Reference, float]]] = defaultdict(list)
        for call, ref in self._due_calls(now):
            picker, instance, is_retry = self._young.pop(call)
            name = name_in(call.request)
            method = name if type(name) is Atom else NO_METHOD  # A plain text may be data.
            self._slow[ref] = _Slow(call, (picker, method), instance, now, is_retry, _criteria_of(call))
            self.silence.begin(instance.node)
            questions[instance.pid].append((ref, min(NO_TIMEOUT_S, call.deadline - now)))
        self._oldest = {call.monitor for call in islice(self._young, ASKS_PER_TICK)}
        self._is_ticking = False
        if self._young:
            self._start_ticking()
        for pid, items in questions.items():
            self._wire.send_list(pid.node, ASK, pid, items)

    def _due_calls(self, now: float) -> list[tuple[NamedCall, Reference]]:
        due = []
        for call in self._young:
            if call.monitor is None:  # Its process is suspended, so the request has not left yet.
                continue
            is_urgent = call.timeout is not None and call.deadline - now < URGENT_FRACTION * call.timeout
            if call.monitor not in self._oldest and not is_urgent:
                break
            due.append((call, call.monitor.ref))
        return due

    def _received(self, node: Atom, what: Atom, instance: Pid, body: Any) -> None:
        if instance.node != node:
            return
        match body:
            case list() if what in (WAITS, BEGUN):
                update = self._waits if what == WAITS else self._waits_no_longer
                for ref in body:
                    slow = self._slow.get(ref) if type(ref) is Reference else None
                    if slow is not None and slow.instance.pid == instance:
                        update(ref, slow)
            case Atom() if what == FREE:
                self._move_to(instance, body)
            case Reference() if what == LACKS:
                monitor = self._context.runtime.watching.get(body._etf)
                if monitor is not None and monitor.reported_as == instance:
                    monitor.missed = True

    # --- calls that wait ----------------------------------------------------------------------------------------------

    def _waits(self, ref: Reference, slow: _Slow) -> None:
        if slow.key not in self._moves:
            picker, _ = slow.key
            self._moves[slow.key] = Moves(picker, self._context.rng)
        self._moves[slow.key].add(ref, slow.instance, slow.since, slow.criteria)
        self.update_wants()

    def _waits_no_longer(self, ref: Reference, slow: _Slow) -> Instance | None:
        moves = self._moves.get(slow.key)
        if moves is None:
            return None
        self.update_wants()
        return moves.remove(ref, slow.instance, slow.criteria)

    def _move_to(self, pid: Pid, free_method: Atom) -> None:
        for (picker, method), moves in self._moves.items():
            target = picker.instances.get(pid.node)
            if method != free_method or target is None or target.pid != pid:
                continue
            if moves.redirect_to(target):
                self.update_wants()
            elif target in moves.wanted:
                move = moves.move_to(target, partial(self._may_move, target))
                if move is not None:
                    self._wire.send(move.source.node, WITHDRAW, move.source.pid, move.ref)
                self.update_wants()

    def _may_move(self, target: Instance, ref: Reference) -> bool:
        """Whether a waiting call may move to an instance that has reported that it is free.

        A recent call may still have been on its way there, and then runs first. A call takes that risk only once.
        A caller that keeps calls open sends its next one to the instance that has just answered. A waiting call would
        lose each such race, and move from queue to queue until it times out.
        """
        if not self._slow[ref].is_retry:
            return True
        return all(instance is not target for _, instance, _ in self._young.values())

    def _update_wants(self) -> None:
        self._will_update = False
        for (picker, method), moves in list(self._moves.items()):
            added, dropped = moves.update_wants(self._can_tell)
            for instance in added:
                self._want(instance, method)
            for instance in dropped:
                self._wire.send(instance.node, CANCEL, instance.pid, method)
            if moves.is_empty:
                del self._moves[picker, method]

    def _can_tell(self, instance: Instance) -> bool:
        """Only a channel reveals that a node runs Erlang."""
        return self._wire.reaches(instance.node) or not self._wire.is_connected(instance.node)

    def _want(self, instance: Instance, method: Atom) -> None:
        if self._wire.is_connected(instance.node):
            self._wire.send(instance.node, WANT, instance.pid, method)
        else:
            self._context.dial(instance.node, SERVICE)


def fail_attempt(call: NamedCall) -> None:
    """End the open attempt of a call as if its node were lost."""
    if call.monitor is not None and isinstance(call.monitor.sink, Waiter):
        call.monitor.sink.set_result(Down(NOCONNECTION))


def _criteria_of(call: NamedCall) -> Criteria:
    labels = call.to._labels
    if labels is None:
        return ANY_INSTANCE
    return Criteria(labels.where, labels.where | labels.prefer) if labels.prefer else Criteria(labels.where)
