"""``node.groups``: process groups over all nodes."""

from __future__ import annotations

from _thread import get_ident
from typing import Any

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import NoProc
from barrel_p2p.groups.members import group_key
from barrel_p2p.groups.memberships import MAX_NAME
from barrel_p2p.groups.service import DEFAULT, GroupsService
from barrel_p2p.membership.joining.on_demand import OnDemand
from barrel_p2p.process.current import current_process
from barrel_p2p.process.reasons import NOPROC
from barrel_p2p.process.threads import loop_only
from barrel_p2p.process.watch import Watch
from barrel_p2p.support.shown import shown
from barrel_p2p.term.size import fits
from barrel_p2p.term.types import Atom, Pid, Reference


@loop_only("_runtime", but="members local_members which")
class Groups:
    """Groups of processes on any nodes, as in OTP's ``pg``. Stock Erlang and Elixir nodes share them.

    ::

        node.groups.join("workers")                  # on any node
        for pid in node.groups.members("workers"):    # on any other
            send(pid, "wake up")

    A group is any term. ``"workers"`` and ``b"workers"`` are one group, since both are a binary of Erlang.
    ``Atom("workers")`` is another one.

    All methods have an argument ``scope``, the name of a set of groups. Erlang nodes only see the groups of scopes that
    they have started. ``docs/reference/groups.md`` says when members leave.
    """

    def __init__(self, context: ServiceContext, service: GroupsService, on_demand: OnDemand) -> None:
        self._on_demand = on_demand
        self._context = context
        self._runtime = context.runtime
        self._service = service

    # --- joining ------------------------------------------------------------------------------------------------------

    def join(self, group: Any, pid: Pid | None = None, *, scope: str = DEFAULT) -> None:
        """Let a process of this node join a group, until it leaves or ends (``pg:join``).

        ::

            node.groups.join("workers", pid)

        A process that joins twice is a member twice.

        Args:
            group: Any term of up to 3 KiB.
            pid: The default is the current process.

        Raises:
            NoProc: The process is dead.
            ValueError: The process belongs to another node, the group is too large or not a term, or the processes of
                this node are in too many groups.
        """
        pid = self._local_pid(pid)
        if not self._runtime.runs(pid):
            raise NoProc(NOPROC, f"{pid!r} can't join {shown(group, 200)}: it is not a live process")
        if not fits(group, MAX_NAME):
            raise ValueError(f"a group is a term of at most {MAX_NAME} bytes, not {shown(group, 200)}")
        group = self._context.codec.decode(self._context.codec.encode(group))  # a copy, since a list may change later
        self._runtime.warn_if_stopped("nobody sees the members of its groups")
        self._on_demand.use()
        self._service.join(scope, group, pid)

    def leave(self, group: Any, pid: Pid | None = None, *, scope: str = DEFAULT) -> bool:
        """Let a process of this node leave a group (``pg:leave``). Return whether it was a member.

        Args:
            pid: The default is the current process.

        Raises:
            ValueError: The process belongs to another node.
        """
        return self._service.leave(scope, group, self._local_pid(pid))

    def _local_pid(self, pid: Pid | None) -> Pid:
        if pid is None:
            return current_process().pid
        if not isinstance(pid, Pid):
            raise TypeError(f"a member is a pid, not {pid!r:.200}")
        if pid.node != self._runtime.name:
            raise ValueError(f"{pid!r} is not a process of {self._runtime.name}: only {pid.node} can add or remove it")
        return pid

    # --- looking up ---------------------------------------------------------------------------------------------------

    def members(self, group: Any, *, scope: str = DEFAULT) -> list[Pid]:
        """Return the members of a group on all nodes (``pg:get_members``). It asks no other node."""
        return self._service.members.of(group_key(self._started(scope), group))

    def local_members(self, group: Any, *, scope: str = DEFAULT) -> list[Pid]:
        """Return the members on this node (``pg:get_local_members``)."""
        return self._service.members.local(group_key(self._started(scope), group))

    def which(self, *, scope: str = DEFAULT) -> list[Any]:
        """Return the groups that have members (``pg:which_groups``)."""
        return self._service.members.groups(self._started(scope))

    def watch(self, group: Any, *, scope: str = DEFAULT) -> Watch[list[Pid]]:
        """Follow a group: get what ``members(group)`` returns, now and whenever that changes.

        ::

            async for workers in node.groups.watch("workers"):
                print(len(workers), "workers")
        """
        self._on_demand.use()
        return self._service.open_watch(scope, group)

    # --- monitors -----------------------------------------------------------------------------------------------------

    def monitor(self, group: Any, *, scope: str = DEFAULT) -> tuple[Reference, list[Pid]]:
        """Tell the current process when members of a group come and go (``pg:monitor``).

        ::

            ref, members = node.groups.monitor("workers")
            match await receive():
                case (ref_, "join", group, pids) if ref_ == ref:
                    members += pids

        The other message is ``(ref, leave, group, pids)``. With them the process can keep its own list of members.

        Returns:
            The reference in these messages, and the present members.
        """
        self._on_demand.use()
        active = self._service.scope(scope)
        ref = self._service.monitors.add(current_process(), active.name, group)
        return ref, self._service.members.of(group_key(active.name, group))

    def monitor_scope(self, *, scope: str = DEFAULT) -> tuple[Reference, list[tuple[Any, list[Pid]]]]:
        """As ``monitor``, for all groups of a scope (``pg:monitor_scope``).

        Returns:
            The reference, and each group with its present members.
        """
        name = self._service.scope(scope).name
        groups = [
            (group, self._service.members.of(group_key(name, group))) for group in self._service.members.groups(name)
        ]
        return self._service.monitors.add(current_process(), name), groups

    def demonitor(self, ref: Reference) -> bool:
        """End a ``monitor`` or ``monitor_scope``. Return whether it was there. Messages that have arrived stay."""
        return self._service.monitors.remove(ref)

    def _started(self, scope: str) -> Atom:
        """The name of a scope. Its first use starts it, which only the event loop can do."""
        self._on_demand.use()
        if get_ident() == self._runtime.thread:
            return self._service.scope(scope).name
        name = Atom(scope)
        self._runtime.call_from_thread(self._service.scope, name)
        return name
