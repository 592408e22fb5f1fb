"""``node.replicate``: replicates a data type of the user."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any, Final, Generic, TypeVar

from barrel_p2p.copies.holders import number_of_type
from barrel_p2p.copies.service import Copies
from barrel_p2p.copies.sharing import Copy, Storage
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import ConfigError, EncodeError
from barrel_p2p.process.installers import Installers
from barrel_p2p.process.threads import loop_only
from barrel_p2p.replication.crdt import Applied, Replicated
from barrel_p2p.replication.service import Replication, check_anti_entropy, check_name
from barrel_p2p.replication.wire import AROUND_DELTA
from barrel_p2p.support.shown import Shown
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.replica")

PREFIX: Final = "barrel_p2p_replica$"

Notify = Callable[[Sequence[Any]], object]
StateT = TypeVar("StateT", bound=Replicated)


class UserReplicas:
    """The open replicas of a program on one node."""

    def __init__(self, context: ServiceContext, replication: Replication, copies: Copies) -> None:
        self._context = context
        self._replication = replication
        self._copies = copies
        self._open: dict[str, Replica[Any]] = {}
        self._installers = Installers()

    def open(self, name: str, state: StateT, notify: Notify | None, anti_entropy_ms: int) -> Replica[StateT]:
        number = number_of_type(check_name("replica", name, PREFIX))
        if self._installers.has_ended(name):
            self._open[name]._continue_with(state, notify, anti_entropy_ms)
        else:
            check_anti_entropy(anti_entropy_ms)
            undelivered = self._copies.take_back(number)
            opened = Replica(self._context, self._replication, self._close, name, state, notify, anti_entropy_ms)
            self._open[name] = opened
            self._copies.open(number, opened._as_copy())
            opened._inherit(undelivered)
        self._installers.remember(name)
        return self._open[name]

    def _close(self, name: Atom) -> None:
        del self._open[name]
        self._installers.forget(name)
        self._copies.close(number_of_type(name))


@loop_only("_context.runtime")
class Replica(Generic[StateT]):
    """A data type of your own that is replicated on this node. ``node.replicate`` returns one.

    ::

        visits = node.replicate("visits", Counter())
        visits.write(1)
        print(visits.state.value)
    """

    def __init__(
        self,
        context: ServiceContext,
        replication: Replication,
        on_close: Callable[[Atom], None],
        name: str,
        state: StateT,
        notify: Notify | None,
        anti_entropy_ms: int,
    ) -> None:
        self.name = check_name("replica", name, PREFIX)
        """The name under which all nodes replicate this state."""
        self.state = state
        """This node's copy. Read it directly, and change it only through ``write``."""
        self._replication = replication
        self._notify = notify
        self._context = context
        self._tag = Atom(PREFIX + name)
        if self._tag in replication.names:
            raise ConfigError(f"{name} is replicated on this node already: close it first")
        self._anti_entropy_ms = anti_entropy_ms
        self._guarded = _Guarded(state, name, context)
        self._replica = replication.open(
            self._tag,
            self._guarded,
            notify=self._changed,
            anti_entropy_s=anti_entropy_ms / 1000,
            has_holders=True,
        )
        self._on_close = on_close
        self._closed = False

    def write(self, operation: Any) -> None:
        """Call ``state.write`` and send the deltas that it returns to all nodes.

        Raises:
            Exception: What ``state.write`` raises. Nothing was sent then.
            EncodeError: A delta is too large or not a term. The write is applied here, but not sent.
            RuntimeError: The state itself called this method.
            ConfigError: The replica is closed.
        """
        if self._closed:
            raise ConfigError(f"the replica {self.name} is closed")
        self._context.runtime.warn_if_stopped("writes to its replicas reach nobody")
        self._replica.write(operation)
        self._replica.machine.record_write()

    @property
    def refused(self) -> dict[str, int]:
        """How much of what other nodes sent was refused, by reason."""
        return {} if self._closed else dict(self._replica.machine.refused)

    def close(self) -> None:
        """Stop replicating here. The state stays as it is, and other nodes go on. They still get its last writes."""
        if not self._closed:
            self._closed = True
            self._notify = None
            self._guarded.freeze(keeps_state=self._replica.machine.unconfirmed is not None)
            self._on_close(self.name)

    def _as_copy(self) -> Copy:
        """The storage is unknown, because the program may save the state itself."""
        end = partial(self._replication.close, self._tag)
        return Copy(self._replica, "replica", self.name, Storage.UNKNOWN, end, lambda _: self._guarded.last_state)

    def _inherit(self, deltas: Iterable[Any]) -> None:
        """Take over the undelivered writes of an earlier opening."""
        for delta in deltas:
            self._replica.learn(delta)
            self._replica.machine.record_write()

    def _continue_with(self, state: StateT, notify: Notify | None, anti_entropy_ms: int) -> None:
        """Merge the present state into a new one, because no other node may have its writes yet."""
        if type(state) is not type(self.state) or anti_entropy_ms != self._anti_entropy_ms:
            raise ConfigError(f"{self.name} is replicated on this node already, in another way: close it first")
        changes: list[Any] = []
        if state is not self.state:
            wall_ms = self._context.wall_ms()
            for delta in self.state.snapshot(wall_ms, python=True):
                changes += state.merge(self._guarded.copy(delta), wall_ms).changes
        self.state = state
        self._guarded.guard(state)
        self._notify = notify
        if changes:
            self._changed(changes)

    def _changed(self, changes: Sequence[Any]) -> None:
        if self._notify is not None:
            self._context.call_soon(self._notify, changes)  # later, so that it may write


class _Guarded:
    """A state of the user. What it raises on the input of other nodes is counted, and stops nothing."""

    def __init__(self, state: Replicated, name: str, context: ServiceContext) -> None:
        self._name = name
        self._context = context
        self._encode = context.options.codec(exact_empty_str=True, around=AROUND_DELTA).encode
        self._logged = False
        self._is_frozen = False
        self.last_state: list[Any] = []  # of a closed replica, as deltas
        self.guard(state)

    def guard(self, state: Replicated) -> None:
        self._state = state
        self.snapshot = state.snapshot
        self.tidy = state.tidy
        self.comparable = state.comparable

    def freeze(self, *, keeps_state: bool) -> None:
        """Let go of the program's object, which it may change after a close. A snapshot is delivered in its place."""
        self._is_frozen = True
        if keeps_state:
            wall_ms = self._context.wall_ms()
            try:
                self.last_state = [self.copy(delta) for delta in self._state.snapshot(wall_ms, python=True)]
            except Exception:
                log.exception("%s: its snapshot has raised, so other nodes may lack its last writes", self._name)
        self.snapshot = self._last_snapshot
        self.tidy = lambda wall_ms: Applied()
        self.comparable = lambda: None

    def _last_snapshot(self, wall_ms: int, *, python: bool) -> Iterator[Any]:
        return iter(self.last_state)

    def write(self, operation: Any, wall_ms: int) -> Applied:
        applied = self._state.write(operation, wall_ms)
        try:  # copies, because the broadcast keeps the deltas and the state may change
            applied.broadcast = [self.copy(delta) for delta in applied.broadcast]
            applied.custom = [self.copy(term) for term in applied.custom]
        except EncodeError as error:
            error.add_note(f"the deltas of {self._name} must be terms that fit into a message")
            raise
        return applied

    def copy(self, term: Any) -> Any:
        packed = self._encode(term)
        self._context.check_size(len(packed))
        return self._context.codec.decode(packed)

    def merge(self, delta: Any, wall_ms: int) -> Applied:
        return self._try(self._state.merge, delta, wall_ms)

    def merge_custom(self, term: Any, wall_ms: int) -> Applied:
        return self._try(self._state.merge_custom, term, wall_ms)

    def _try(self, merge: Callable[[Any, int], Applied], term: Any, wall_ms: int) -> Applied:
        if self._is_frozen:
            return Applied()
        try:
            return merge(term, wall_ms)
        except Exception as error:
            if not self._logged:
                self._logged = True
                log.exception("%s: merging raised, which is counted from now on: %s", self._name, Shown(term))
            return Applied(refused={f"raised {type(error).__name__}": 1})
