"""``node.global_``: names that all members and connected nodes share, Erlang nodes among them."""

from __future__ import annotations

from _thread import get_ident
from collections.abc import Callable, Iterable
from contextlib import AbstractAsyncContextManager, nullcontext
from functools import partial
from typing import Any

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.global_names.core import AROUND_NAME, MAX_BYTES, is_storable
from barrel_p2p.global_names.driver import GlobalDriver
from barrel_p2p.global_names.events import SyncAsked
from barrel_p2p.global_names.functions import ResolveFunction, check_signature
from barrel_p2p.global_names.members.names import MemberNames
from barrel_p2p.global_names.members.table import Holder
from barrel_p2p.global_names.turns import Transaction, Turns
from barrel_p2p.global_names.user_locks import UserLocks, check_lock, checked_nodes
from barrel_p2p.global_names.wire import METHODS, PYTHON_FUNCTION, ResolveName
from barrel_p2p.process.threads import loop_only
from barrel_p2p.process.time_slice import cooperative
from barrel_p2p.term.size import size_within
from barrel_p2p.term.types import Atom, Pid


@loop_only("_context.runtime", but="whereis_name registered_names nodes")
@cooperative("_context.runtime", but="del_lock")
class Global:
    """Names of processes that mean the same in the whole cluster, like Erlang's ``global``.

    >>> await node.global_.register_name("counter", pid)     # on one node
    >>> send(global_("counter"), "hello")                    # on any other node

    ``docs/erlang/global.md`` says which nodes share names, what happens when two processes have the same name, and
    what Erlang nodes see.
    """

    def __init__(self, context: ServiceContext, driver: GlobalDriver, names: MemberNames, locks: UserLocks) -> None:
        self._context = context
        self._driver = driver
        self._names = names
        self._locks = locks
        self._turns = Turns(locks)

    async def register_name(
        self,
        name: Any,
        pid: Pid,
        resolve: ResolveName | ResolveFunction = "random_exit_name",
        timeout: float | None = 30.0,
    ) -> bool:
        """Register a process on all nodes that share names with this one (``global:register_name``).

        >>> if not await node.global_.register_name("leader", self_pid()):
        ...     print("another process is the leader")

        Args:
            name: Any term. Erlang nodes see a ``str`` as a binary, and ``Atom("leader")`` as ``leader``.
            pid: The process, on any node. A process can only have one name.
            resolve: Decides which process keeps the name if two nodes meet that both have it. It is a rule of
                ``docs/erlang/global.md``, or a ``function(name, pid, other)`` that returns the winner or None.
            timeout: Seconds to wait. None waits for ever, as OTP does.

        Returns:
            False if another process has the name, or the process has another name.

        Raises:
            CallTimeout: Not all nodes have agreed in time. The text names the nodes that this node waits
                for. The name may still be registered later.
            EncodeError: The name isn't an Erlang term.
            NotConnected: This node is a client without contacts or connections.
            NotSupported: With ``erlang_global``, an Erlang node runs an unknown version of ``global``.
            TypeError: ``pid`` isn't a pid, ``resolve`` is a function and the process is on another node, or the
                function can't take three arguments.
            ValueError: The name takes more than 64 KiB, or ``resolve`` is unknown.
        """
        return await self._register(name, pid, resolve, timeout, replace=False)

    async def re_register_name(
        self,
        name: Any,
        pid: Pid,
        resolve: ResolveName | ResolveFunction = "random_exit_name",
        timeout: float | None = 30.0,
    ) -> None:
        """Register a process, and take the name from any other process (``global:re_register_name``).

        >>> await node.global_.re_register_name("leader", self_pid())

        The arguments and errors are those of ``register_name``.
        """
        await self._register(name, pid, resolve, timeout, replace=True)

    async def _register(
        self, name: Any, pid: Pid, resolve: ResolveName | ResolveFunction, timeout: float | None, *, replace: bool
    ) -> bool:
        # All errors must come before the lock is taken: an exception under the lock would leave it locked.
        method = _method(resolve)
        if not isinstance(pid, Pid):
            raise TypeError(f"a global name is given to a pid, not to {pid!r}: register_name(name, pid)")
        size = size_within(name, AROUND_NAME)
        if not is_storable(name, method):
            raise ValueError(f"a global name with its resolve function takes at most {MAX_BYTES} bytes")
        self._context.check_size(size)
        functions = self._driver.resolver.functions
        with functions.registering(name, pid, resolve) if callable(resolve) else nullcontext():
            async with self._names.deadline(f"{name!r}: the lock of all nodes", timeout):
                return await self._names.register(Holder(name, pid, method), replace=replace)

    async def unregister_name(self, name: Any, timeout: float | None = 30.0) -> None:
        """Remove a name on all nodes. An unknown name is ignored (``global:unregister_name``).

        >>> await node.global_.unregister_name("leader")

        Raises:
            CallTimeout: As for ``register_name``.
        """
        async with self._names.deadline(f"{name!r}: the lock of all nodes", timeout):
            await self._names.unregister(name)

    def whereis_name(self, name: Any) -> Pid | None:
        """The process with that name, or None. It is looked up on this node, without waiting (``global:whereis_name``).

        >>> node.global_.whereis_name("leader")

        A node that has just joined or connected may not know all names yet. ``await sync()`` gets them.
        """
        if get_ident() == self._context.runtime.thread:
            self._driver.wake_up()
        else:
            self._context.runtime.call_from_thread(self._driver.wake_up)
        pid = self._names.whereis(name)
        if pid is not None and pid.node == self._context.name and not self._context.runtime.runs(pid):
            return None
        return pid

    def registered_names(self) -> list[Any]:
        """All names that this node knows (``global:registered_names``). Erlang's names are ``bytes`` or atoms."""
        return self._names.names()

    def nodes(self) -> list[Atom]:
        """The other nodes that share names with this one."""
        return self._names.nodes()

    async def sync(self, timeout: float | None = 30.0) -> None:
        """Wait until this node has the names of all nodes that share names with it (``global:sync``).

        >>> await node.connect("erl@127.0.0.1")
        >>> await node.global_.sync()
        >>> print(node.global_.whereis_name(Atom("x")))

        Raises:
            CallTimeout: The names of a node did not come in time.
        """
        async with self._names.deadline("the names of all nodes", timeout):
            await self._driver.operate(SyncAsked)
            await self._names.sync()

    async def set_lock(
        self,
        lock: tuple[Any, Any],
        nodes: Iterable[str] | None = None,
        retries: int | None = None,
        timeout: float | None = None,
    ) -> bool:
        """Lock a resource for the current process, until ``del_lock`` or its end (``global:set_lock``).

        >>> lock = (Atom("printer"), uuid4())
        >>> await node.global_.set_lock(lock)

        Args:
            lock: ``(resource, requester)``, both any term. Callers with the same requester share the lock.
            nodes: The nodes to lock. By default this node, all members, and the connected Python or visible nodes.
                A node that is down doesn't count.
            retries: Further attempts if the resource is locked. None retries until it is free.
            timeout: Seconds to wait. None waits for ever, as OTP does.

        Returns:
            False if the resource is still locked after the retries, or this node or its contact lacks its cluster.

        Raises:
            CallTimeout: The lock is not set.
            NotConnected: This node is a client without contacts or connections.
            NotInProcess: The caller isn't a process of this node.
        """
        check_lock(lock)
        if retries is not None and not (isinstance(retries, int) and retries >= 0):
            raise ValueError(f"retries must be None or a whole number from 0, not {retries!r:.80}")
        async with self._deadline_of_lock(lock, timeout):
            return await self._locks.acquire(lock, checked_nodes(nodes), retries)

    async def del_lock(self, lock: tuple[Any, Any], nodes: Iterable[str] | None = None) -> None:
        """Free a lock of the current process, by default on all its nodes (``global:del_lock``).

        >>> await node.global_.del_lock(lock)
        """
        check_lock(lock)
        await self._locks.wait(self._locks.release(lock, checked_nodes(nodes)))

    def trans(
        self, lock: tuple[Any, Any], nodes: Iterable[str] | None = None, timeout: float | None = None
    ) -> AbstractAsyncContextManager[None]:
        """Hold a lock during a block (``global:trans``). It waits and fails as ``set_lock`` does without ``retries``.

        >>> async with node.global_.trans((Atom("printer"), uuid4())):
        ...     await print_page()

        Callers with the same requester share the lock, but with ``self_pid()`` the tasks of the process take turns. A
        task that starts inside a block, and names the same requester, shares that block's turn. Blocks may nest, and
        the last one to end frees the lock.

        Raises:
            LockLost: This node is a client, and no member holds the lock any more. The block is cancelled first.
        """
        if callable(nodes) and not isinstance(nodes, Iterable):
            advice = "call it inside `async with node.global_.trans(lock):`"
            raise TypeError(f"trans takes no function, unlike Erlang's global:trans: {advice}")
        chosen = checked_nodes(nodes)
        return Transaction(self._turns, lock, chosen, partial(self._deadline_of_lock, lock, timeout))

    def _deadline_of_lock(
        self, lock: tuple[Any, Any], timeout: float | None, own_reasons: Callable[[], list[str]] = list
    ) -> AbstractAsyncContextManager[None]:
        what = f"the lock of {lock[0]!r}"
        return self._names.deadline(what, timeout, lambda: own_reasons() + self._locks.wait_reasons())


def _method(resolve: ResolveName | ResolveFunction) -> Any:
    if callable(resolve):
        check_signature(resolve)
        return PYTHON_FUNCTION
    choices = ", ".join(map(repr, METHODS))
    if not isinstance(resolve, str):
        raise TypeError(f"resolve must be a function or one of {choices}, not {resolve!r}")
    if resolve not in METHODS:
        raise ValueError(f"resolve must be one of {choices}, not {resolve!r}")
    return METHODS[resolve]
