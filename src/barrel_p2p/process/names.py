"""Server names that a registry keeps: ``global_(name)`` and ``via(registry, name)``.

This layer only asks the registries. The services add theirs to ``Runtime.name_resolvers``.
"""

from __future__ import annotations

import inspect
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, ClassVar

from barrel_p2p.errors import CallTimeout, ConfigError
from barrel_p2p.process.labels import NO_CONDITION, Condition, Labels, Meta, labels_of
from barrel_p2p.term.types import Atom, Pid

if TYPE_CHECKING:
    from barrel_p2p.process.backpressure.waits import Callee
    from barrel_p2p.process.call import NamedCall
    from barrel_p2p.process.process import Process
    from barrel_p2p.process.runtime import Runtime


class Resolver(ABC):
    """A registry of names. Its methods may return awaitables, which ``call`` and ``start`` can use but ``send`` can't.

    This class is internal to the library.

    Attributes:
        forgets_the_dead: It frees the names of dead processes by itself.
        starts_processes: It starts a process for a name that has none.
        delivers_messages: Messages go by ``send_name``.
        callee: What its names stand for. That decides how a call waits for a busy channel.
    """

    forgets_the_dead: ClassVar[bool] = False
    starts_processes: ClassVar[bool] = False
    delivers_messages: ClassVar[bool] = False
    callee: ClassVar[Callee] = "server"

    @abstractmethod
    def register_name(self, name: Any, pid: Pid) -> bool | Awaitable[bool]:
        """Register ``pid``. The result is false if another process has the name."""

    @abstractmethod
    def unregister_name(self, name: Any) -> object:
        """Free the name."""

    @abstractmethod
    def whereis_name(self, name: Any) -> Pid | Awaitable[Pid | None] | None:
        """The process that has the name."""

    async def find_name(self, name: Any, missed: Sequence[Pid], timeout: float | None) -> Pid | None:
        """The process for a call, but none of ``missed``, which certainly don't exist any more.

        Only a registry that may wait observes ``timeout``.
        """
        found = self.whereis_name(name)
        if found is not None and not isinstance(found, Pid):
            found = await found
        return None if found in missed else found

    def local_holder(self, name: Any) -> Pid | None:
        """The process that keeps this node from giving the name to another one, even if it is exiting."""
        return None

    def known_pid(self, name: Any) -> Pid | None:
        """The process of a name, if the registry knows it without a lookup."""
        return None

    def call(self, call: NamedCall) -> Awaitable[Any]:
        """Make a call. A registry with a policy of its own overrides this."""
        return call.try_in_turn(self)

    def timed_out(self, name: Any, text: str) -> CallTimeout | None:
        """A call has timed out. Return a better error that begins with ``text``, if the registry knows the cause."""
        return None

    def stream_unanswered(self, name: Any, timeout: CallTimeout | None) -> None:
        """A reader has stopped waiting for an item. ``timeout`` is None if the read was cancelled."""
        return None

    def keep_message(self, to: ServerName, sender: Process | None, message: Any) -> bool:
        """Nobody is known to have the name. Return whether the registry will send the message later."""
        return False

    def send_name(self, name: Any, sender: Process | None, message: Any) -> None:
        """Send to the process of a name as soon as it runs."""
        raise NotImplementedError

    def for_labels(self, to: ServerName, labels: Labels) -> Resolver:
        """The registry as an address with ``meta``, ``where`` or ``prefer`` sees it."""
        raise NotImplementedError


class _OfProgram(Resolver):
    """An object that a program gave to ``via``."""

    def __init__(self, registry: Any) -> None:
        self._registry = registry

    def register_name(self, name: Any, pid: Pid) -> Any:
        return self._registry.register_name(name, pid)

    def unregister_name(self, name: Any) -> Any:
        return self._registry.unregister_name(name)

    def whereis_name(self, name: Any) -> Any:
        return self._registry.whereis_name(name)


class ServerName:
    """A name in a registry. ``global_`` and ``via`` create it."""

    __slots__ = ("_is_hedged", "_labels", "is_idempotent", "name", "registry")

    def __init__(
        self,
        registry: Any,
        name: Any,
        is_idempotent: bool = False,
        _labels: Labels | None = None,
        _is_hedged: bool = False,
    ) -> None:
        self.registry = registry
        """The registry that resolves the name, such as ``"pool"``, or an object of your own."""
        self.name = name
        """The name within that registry."""
        self.is_idempotent = is_idempotent
        """Whether a request to this address may be handled twice."""
        self._labels = _labels
        self._is_hedged = _is_hedged

    @property
    def _where(self) -> Condition:
        return NO_CONDITION if self._labels is None else self._labels.where

    def _start_meta(self) -> Meta:
        """The metadata of a process that starts under this address. Raises TypeError for the address of a caller."""
        if self._labels is None:
            return {}
        if not self._labels.is_for_start:
            raise TypeError(f"a server can't start as {self!r}: where= and prefer= are for its callers. Use meta=")
        return self._labels.given["meta"]

    def resolver(self, runtime: Runtime) -> Resolver:
        """The registry of this name.

        Raises:
            ConfigError: this node doesn't know the registry.
        """
        if isinstance(self.registry, str):
            try:
                resolver = runtime.name_resolvers[self.registry]
            except KeyError:
                raise ConfigError(f"{self!r}: this node has no registry called {self.registry!r}") from None
            return resolver if self._labels is None else resolver.for_labels(self, self._labels)
        if isinstance(self.registry, tuple):
            if runtime.remote_resolver is None:
                raise ConfigError(f"{self!r}: this runtime has no network to ask {self.registry[1]}")
            return runtime.remote_resolver(*self.registry)
        return self.registry if isinstance(self.registry, Resolver) else _OfProgram(self.registry)

    def whereis_now(self, runtime: Runtime) -> Pid | None:
        """The process that has the name, without waiting.

        Raises:
            TypeError: this registry answers only to ``await``.
        """
        found = self.resolver(runtime).whereis_name(self.name)
        if found is not None and not isinstance(found, Pid):
            if inspect.iscoroutine(found):
                found.close()
            raise TypeError(
                f"{self!r} works only in functions that you await, such as call(): its registry asks other nodes"
            )
        return found

    async def whereis(self, runtime: Runtime, dead: Sequence[Pid] = (), timeout: float | None = None) -> Pid | None:
        """The process that has the name, but none of ``dead``. The registry may ask other nodes."""
        return await self.resolver(runtime).find_name(self.name, dead, timeout)

    async def register(self, runtime: Runtime, pid: Pid) -> bool:
        """Register ``pid``, after the cleanup of an exiting holder. The result is false if the name is in use."""
        resolver = self.resolver(runtime)
        await runtime.wait_if_exiting(resolver.local_holder(self.name))
        done = resolver.register_name(self.name, pid)
        return done if isinstance(done, bool) else await done

    async def unregister(self, runtime: Runtime) -> None:
        done = self.resolver(runtime).unregister_name(self.name)
        if inspect.isawaitable(done):
            await done

    def term(self) -> Any:
        """The name as Erlang writes it in an exit reason: ``{global, Name}`` or ``{via, Registry, Name}``."""
        if self.registry == "global":
            return (Atom("global"), self.name)
        registry: Any = self.registry
        if not isinstance(registry, tuple):
            registry = Atom(registry) if isinstance(registry, str) else Atom(type(registry).__name__)
        return (Atom("via"), registry, self.name)

    def __repr__(self) -> str:
        if self.registry == "entities" and isinstance(self.name, tuple):
            return f"entity{self.name!r}"
        if self._labels is not None:
            return f"via({self.registry!r}, {self.name!r}, {self._labels})"
        return f"global_({self.name!r})" if self.registry == "global" else f"via({self.registry!r}, {self.name!r})"


def global_(name: Any) -> ServerName:
    """A name that is known in the whole cluster (Erlang's ``global``).

    >>> await call(global_("bank"), "balance")

    Args:
        name: any term.
    """
    return ServerName("global", name)


def entity(kind: str, key: Any) -> ServerName:
    """An entity: the one process of the cluster for a key. The first message starts it.

    >>> await call(entity("conversation", "user-42"), "hello")

    Args:
        kind: what ``node.entities.register`` registered, on any node of the cluster.
        key: any term but references, ports and funs.
    """
    return ServerName("entities", (kind, key))


def via(
    registry: Any,
    name: Any,
    *,
    meta: Mapping[Any, Any] | None = None,
    where: Mapping[Any, Any] | None = None,
    prefer: Mapping[Any, Any] | None = None,
) -> ServerName:
    """Return the address of a pool or a registered service.

    >>> await call(via("pool", "thumbnails"), image)     # any instance of a service
    >>> await call(via("pool", "thumbnails", where={"version": 2}, prefer={"zone": "a"}), image)
    >>> await call(via("registry", "counter"), "inc")    # its first instance
    >>> await call(via(("Elixir.Registry", "shop@127.0.0.1"), (Atom("Elixir.Shop.Names"), b"till")), "total")

    Args:
        registry: one of three. A registry that this node knows: ``"pool"`` or ``"registry"``. An object with the
            methods ``register_name``, ``unregister_name`` and ``whereis_name``. Or ``(module, node)``: an Erlang module
            with ``whereis_name/1`` on another node, which is asked by a remote call. ``call``, ``stop`` and the
            ``start`` functions take such a remote name, but ``send`` doesn't.
        name: a name as that registry takes it.
        meta: the metadata of a pool's server that starts under this address. ``stop`` takes the same address.
        where: use only the instances of a pool whose metadata has these items. Keys and values compare as terms.
            A ``set`` or ``frozenset`` as a value means any of its items, also in ``prefer``.
        prefer: use the instances with these items first. A call goes to another instance only if it would have to
            wait, or if no preferred instance is healthy.

    Raises:
        TypeError: a keyword argument isn't a mapping, ``registry`` isn't ``"pool"``, or ``meta`` comes with another.
        EncodeError: a key or a value has no form as a term.
    """
    if meta is not None or where is not None or prefer is not None:
        return ServerName(registry, name, _labels=labels_of(registry, meta=meta, where=where, prefer=prefer))
    if isinstance(registry, tuple):
        module, node = registry
        registry = (Atom(module), Atom(node))
    return ServerName(registry, name)
