"""Proxies: processes of this node that stand for services elsewhere, and what proxies on Erlang nodes ask of this node.

A proxy forwards every message unchanged, so the service answers the caller itself.

An Erlang node without a channel to the node of a service lets one of its neighbours make the call (``relay``) or the
cast (``gen_server:cast``). It names the process by the name of the service. This node needs no further hop, because a
Python node connects to any node. It only does so for a service that it knows itself.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Hashable, Iterable, Mapping
from functools import partial
from typing import Any, Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import CallError, CallTimeout, EncodeError, NodeDown, NoProc
from barrel_p2p.process.accepted_calls import call_reference
from barrel_p2p.process.api import receive
from barrel_p2p.process.call import GEN_CALL, call, cast, reply_address
from barrel_p2p.process.process import RUNNING
from barrel_p2p.process.reasons import NOCONNECTION, NOPROC, SHUTDOWN, is_word, reason_of
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.process.signals import Monitor
from barrel_p2p.process.system import is_refused
from barrel_p2p.registry.search import MAX_NAME
from barrel_p2p.registry.state import (
    NODEDOWN,
    Service,
    ServiceChange,
    ServiceDown,
    ServiceRegistered,
    ServiceUnregistered,
)
from barrel_p2p.replication.entry import Entry
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.size import fits
from barrel_p2p.term.types import Atom, Pid

logger = logging.getLogger("barrel_p2p.registry")

MAX_WAITING: Final = 10_000  # messages in a proxy that waits for a busy channel; then its senders wait
RELAY_TIMEOUT_S: Final = 10.0  # as in the Erlang library

_UNREGISTERED: Final = Atom("service_unregistered")
_ERROR: Final = Atom("error")


class _Callers(dict[Monitor, None]):
    """The monitors on a proxy. Each one that belongs to a call has a successor: a monitor on the service.

    The successor ends with the call. So the node of the service knows of the call, and waits for it before it stops.
    """

    def __init__(self, runtime: Runtime) -> None:
        super().__init__()
        self._runtime = runtime
        self.by_reference: dict[bytes, Monitor] = {}
        self.successors: dict[Monitor, Monitor] = {}
        self.when_done: Callable[[], None] | None = None  # called after the last call

    def __setitem__(self, caller: Monitor, _: None) -> None:
        super().__setitem__(caller, None)
        self.by_reference[caller.ref._etf] = caller

    def pop(self, caller: Monitor, default: None = None) -> None:  # type: ignore[override]
        super().pop(caller, None)
        self.by_reference.pop(caller.ref._etf, None)
        successor = self.successors.pop(caller, None)
        if successor is not None:
            self._runtime.end_monitor(successor)
            if self.when_done is not None and not self.successors:
                self.when_done()

    def end_successors(self) -> None:
        for successor in self.successors.values():
            self._runtime.end_monitor(successor)
        self.successors.clear()


class _Proxy:
    """One proxy. ``pid`` is the service that it stands for."""

    def __init__(self, runtime: Runtime, service: Service, lookup: Callable[[Any], list[Service]]) -> None:
        self.pid = service.pid
        self._name = service.name
        self._lookup = lookup
        self._runtime = runtime
        self._callers = _Callers(runtime)
        self.process = runtime.spawn(self._run, max_mailbox=MAX_WAITING)
        self.process.monitored_by = self._callers

    def end(self, reason: Any, *, finish: bool) -> None:
        """End the proxy. ``finish``: let the service answer its calls first."""
        end = partial(self._runtime.exit_signal, self.process, self._runtime.pid, (SHUTDOWN, reason), linked=False)
        if finish and self._callers.successors:
            self._callers.when_done = end
        else:
            end()

    async def _run(self) -> None:
        try:
            while True:
                message = await receive()
                if not is_refused(self.process, message):
                    self._forward(message, self._caller(message), ())
        finally:
            self._callers.end_successors()

    def _caller(self, message: Any) -> Monitor | None:
        """The caller's monitor, if the message is a call."""
        match message:
            case (Atom() as kind, (Pid(), _) as from_, _) if kind == GEN_CALL:
                ref = call_reference(from_, reply_address(*from_))
                return None if ref is None else self._callers.by_reference.get(ref._etf)
        return None

    def _forward(self, message: Any, caller: Monitor | None, missed: tuple[Pid, ...]) -> None:
        """Send a message to the service. ``missed``: the instances that a call did not reach."""
        to = self.pid
        if caller is not None:
            caller.is_call = True
            ended = self._runtime.loop.create_future()
            # The reference tells the node of the service that this is a call. It must not be one of that node's own.
            ref = caller.ref if caller.ref.node != to.node else self._runtime.reference()
            successor = self._runtime.monitor(self.process.pid, ended, to, ref)
            self._callers.successors[caller] = successor
            ended.add_done_callback(lambda _: self._ended(message, caller, successor, ended.result(), (*missed, to)))
        try:
            self._runtime.send_here(self.process, to, message)
        except EncodeError as error:
            if caller is None:
                logger.error("a message to the service %r is lost: %s", self._name, error)
            else:
                self._fail(caller, reason_of(error))

    def _ended(self, message: Any, caller: Monitor, successor: Monitor, reason: Any, tried: tuple[Pid, ...]) -> None:
        """The service has ended. If the call didn't reach it, another instance gets the call. Else the call fails."""
        if self._callers.successors.get(caller) is not successor:
            return
        services = self._lookup(self._name)
        other = next((service.pid for service in services if service.pid not in tried), None)
        if successor.missed and not services:  # this node never heard of the service itself, and asked another one
            self.end(reason, finish=False)
        elif successor.missed and other is not None:
            self.pid = other
            self._forward(message, caller, tried)
        else:
            self._fail(caller, (reason, tried[-1]) if is_word(reason, NOPROC, NOCONNECTION) else reason)

    def _fail(self, caller: Monitor, reason: Any) -> None:
        self._callers.pop(caller)
        self._runtime.report(caller, reason)


class Proxies:
    """The proxies of one node, one for each name.

    Args:
        lookup: The services of a name, ours first.
    """

    def __init__(self, context: ServiceContext, lookup: Callable[[Any], list[Service]]) -> None:
        self._runtime = context.runtime
        self._context = context
        self._lookup = lookup
        self._proxies: dict[Hashable, _Proxy] = {}
        context.exports.serve(self._relay, "barrel_p2p_service_proxy", "relay")
        context.exports.serve(self._cast, "gen_server", "cast")

    def get(self, service: Service) -> Pid:
        """The proxy for the name of ``service``. A new proxy serves that instance first."""
        key = term_key(service.name)
        known = self._proxies.get(key)
        if known is None or known.process.status != RUNNING:
            known = self._proxies[key] = _Proxy(self._runtime, service, self._lookup)
        return known.process.pid

    def node_connected(self, node: Atom, entries: Mapping[Hashable, Entry]) -> None:
        """A node may have restarted, so the proxies of its ``entries`` look for their services again."""
        self.changed([ServiceDown(entries[key].key[0], node, NODEDOWN) for key in self._proxies if key in entries])

    def changed(self, changes: Iterable[ServiceChange]) -> None:
        if self._proxies:
            for change in changes:
                self._follow(change)

    def _follow(self, change: ServiceChange) -> None:
        """Move the proxy of a service to another instance when its own ends. End the proxy with the last instance."""
        key = term_key(change.name)
        if key not in self._proxies:
            return
        proxy = self._proxies[key]
        services = self._lookup(change.name)
        if proxy.process.status != RUNNING:
            del self._proxies[key]
        elif services:
            if all(service.pid != proxy.pid for service in services):
                proxy.pid = services[0].pid
        elif not isinstance(change, ServiceRegistered):
            del self._proxies[key]
            reason = change.reason if isinstance(change, ServiceDown) else _UNREGISTERED
            proxy.end(reason, finish=isinstance(change, ServiceUnregistered))

    # --- for proxies on Erlang nodes ----------------------------------------------------------------------------------

    async def _relay(self, name: Any, node: Any, request: Any, context: Any) -> Any:
        """``barrel_p2p_service_proxy:relay/4``."""
        ttl = context.get(Atom("ttl")) if isinstance(context, Mapping) else None
        if type(ttl) is not int or type(node) is not Atom:
            return (_ERROR, Atom("badarg"))
        if ttl <= 0:
            return (_ERROR, Atom("ttl_expired"))
        target = self._process(name, node)
        if target is None:
            return (_ERROR, Atom("service_not_found"))
        try:
            return await call(target, request, RELAY_TIMEOUT_S)
        except NoProc:
            return (_ERROR, Atom("service_not_found"))
        except NodeDown:
            return (_ERROR, Atom("node_down"))
        except CallTimeout:
            return (_ERROR, Atom("timeout"))
        except CallError as error:
            return (_ERROR, error.reason)

    def _cast(self, to: Any, request: Any) -> Any:
        """``gen_server:cast/2`` with ``{Name, Node}``."""
        match to:
            case (name, Atom() as node):
                target = self._process(name, node)
                if target is not None:
                    cast(target, request)
        return Atom("ok")

    def _process(self, name: Any, node: Atom) -> Any:
        """The process of that name, or else our service of that name. None if ``node`` would have to be dialled for a
        service that nobody has told us of."""
        is_here = node == self._runtime.name
        if is_here and type(name) is Atom and self._runtime.find_name(name) is not None:
            return (name, node)
        if is_here or type(name) is not Atom:
            services = self._lookup(name) if fits(name, MAX_NAME) else []
            return next((service.pid for service in services if service.node == node), None)
        known = self._context.channel(node) or any(service.node == node for service in self._lookup(name))
        return (name, node) if known else None
