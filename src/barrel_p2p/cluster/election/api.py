"""``node.election``: one leader for a name."""

from __future__ import annotations

import functools
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Any, TypeVar, cast

from barrel_p2p.cluster.election.candidates import MAX_NAME, is_name
from barrel_p2p.cluster.election.locks import Locks
from barrel_p2p.cluster.election.service import ElectionService
from barrel_p2p.cluster.placement import rendezvous
from barrel_p2p.process.current import current_process
from barrel_p2p.process.process import DEAD
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.process.threads import loop_only
from barrel_p2p.process.watch import Watch
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import Pid

_Method = TypeVar("_Method", bound=Callable[..., Any])


def _needs_quorum(alternative: str = "") -> Callable[[_Method], _Method]:
    """Explain a missing ``quorum``. A default would hide from type checkers that the argument is required."""

    def decorate(method: _Method) -> _Method:
        positional = method.__code__.co_varnames[: method.__code__.co_argcount]

        @functools.wraps(method)
        def checked(*args: Any, **kwargs: Any) -> Any:
            if "quorum" not in (*positional[: len(args)], *kwargs):
                raise TypeError(
                    f"election.{method.__name__} needs quorum, because a node can't know the size of its cluster. Pass "
                    f"more than half of your Python nodes, such as quorum=2 for three, and two never win{alternative}"
                )
            return method(*args, **kwargs)

        return cast(_Method, checked)

    return decorate


@loop_only("_runtime", but="leader is_leader fence")
class Election:
    """Elects one leader for a name among the processes that want to lead.

    ::

        node.election.lead("nightly report", quorum=2)   # in a cluster of three nodes
        match await receive():
            case ("barrel_p2p_leader", "nightly report", ("elected", fence)):
                ...

    ``docs/reference/election.md`` says when two processes can lead at the same time, and how ``quorum`` and fence
    tokens help.
    """

    def __init__(self, runtime: Runtime, service: ElectionService, locks: Locks) -> None:
        self._runtime = runtime
        self._service = service
        self._locks = locks

    @_needs_quorum()
    def lock(self, name: Any, quorum: int, timeout: float | None = None) -> AbstractAsyncContextManager[int]:
        """Run a block in one task of the cluster at a time, like ``global:trans``.

        ::

            async with node.election.lock("migration", quorum=3) as fence:
                await migrate(database, fence)

        The block gets a fencing token, which grows from turn to turn. Tasks of one node take turns in order, but the
        lock isn't fair between nodes. Each turn is an election, so use entities for frequent work per key.

        Args:
            name: As for ``lead``.
            quorum: As for ``lead``: more than half of the Python nodes.
            timeout: Seconds to wait for the lock, or None to wait for ever. It doesn't limit the block.

        Raises:
            LockLost: The node has lost its quorum or has stopped. A running block is cancelled first.
            CallTimeout: The block has not run. The text says whether it waited for a holder or for the quorum.
            NameTaken: This task has the lock already, or this node has called ``lead`` for the name.
            NotConnected: This node is a client without contacts or connections.
            TypeError: ``quorum`` is missing.
            ValueError: An argument is wrong.
        """
        _check_name(name)
        _check_quorum(quorum)
        if timeout is not None and not (isinstance(timeout, (int, float)) and timeout > 0):
            raise ValueError(f"timeout must be None or seconds above 0, because votes take time, not {timeout!r:.100}")
        return self._locks.hold(name, quorum, timeout)

    @_needs_quorum(". quorum=None lets each side of a partition have a leader, as in the Erlang library")
    def lead(self, name: Any, priority: int = 0, *, quorum: int | None) -> None:
        """Let the current process lead as soon as it is its turn, until it resigns or ends.

        ::

            node.election.lead("nightly report", quorum=3)   # in a cluster of five nodes

        The process gets ``(barrel_p2p_leader, name, (elected, fence))`` when it begins to lead, and
        ``(barrel_p2p_leader, name, revoked)`` when it must stop. Both can happen several times. If it is elected again
        without ``revoked``, only the fencing token is new.

        Args:
            name: Any term but references, ports and funs. Each node has one candidate for a name.
            priority: The candidate with the highest priority leads.
            quorum: The number of Python nodes whose votes a leader needs. Clients don't vote. All candidates
                of the name need the same number, more than half of the nodes. Then two processes never lead at the same
                time. The first one with enough votes leads, so there is no priority. None asks for one leader on
                each side of a partition, as in the Erlang library, whose nodes can then take part.

        Raises:
            NameTaken: This node has a candidate for the name already.
            NotConnected: This node is a client without contacts or connections.
            TypeError: ``quorum`` is missing.
            ValueError: An argument is wrong.
        """
        _check_name(name)
        process = current_process()
        if priority.__class__ is not int:
            raise ValueError(f"priority must be a whole number, not {priority!r:.100}")
        if quorum is not None:
            _check_quorum(quorum)
        if quorum is not None and priority:
            raise ValueError("a candidate has either a priority or a quorum: nodes vote for the first one that asks")
        self._runtime.warn_if_stopped("its candidates are never elected")
        if process.status != DEAD:  # A task can outlive its process.
            self._service.start_candidacy(name, process, priority, quorum)

    def resign(self, name: Any) -> None:
        """End the candidacy of this node, whoever of its processes began it. The process gets no message.

        Nothing happens if there is none. A ``lock`` ends only with its block.
        """
        self._service.resign(name)

    def leader(self, name: Any) -> Pid | None:
        """Return the process that leads, as far as this node knows. It may have died seconds ago."""
        return self._service.state.leader(name)

    def watch(self, name: Any) -> Watch[Pid | None]:
        """Follow an election: get what ``leader(name)`` returns, now and whenever that changes.

        ::

            async for leader in node.election.watch("nightly report"):
                print("nobody" if leader is None else leader.node, "leads")

        Use it to find the leader. A candidate may begin its work only with its message ``elected``, or in a ``lock``.
        """
        return self._service.open_watch(name)

    def is_leader(self, name: Any) -> bool:
        """Return whether a process of this node leads now."""
        return self.fence(name) is not None

    def fence(self, name: Any) -> int | None:
        """Return the fencing token of this node's candidate. None if it doesn't lead now."""
        return self._service.fence(name)


def _check_name(name: Any) -> None:
    term_key(name)  # this and the next line raise for a wrong name
    rendezvous.partition(name)
    if not is_name(name):
        raise ValueError(f"the name of a lock or election may take about {MAX_NAME} bytes, and {name!r:.100} is larger")


def _check_quorum(quorum: int) -> None:
    if quorum.__class__ is not int or quorum < 1:
        raise ValueError(f"quorum must be a whole number above 0, not {quorum!r:.100}")
