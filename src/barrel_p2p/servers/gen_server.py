"""``GenServer``: a process that handles one request at a time, like Erlang's ``gen_server``."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, ClassVar, Self

from barrel_p2p.errors import NotInProcess, Refused
from barrel_p2p.process import call as _call
from barrel_p2p.process import multi_call as _multi_call
from barrel_p2p.process import requests as _requests
from barrel_p2p.process.bounded import WhenFull
from barrel_p2p.process.current import runtime_of
from barrel_p2p.process.middleware import is_of_library
from barrel_p2p.process.subject import fields_of
from barrel_p2p.servers.handles import handle_class
from barrel_p2p.servers.method_calls import lacks_method, name_in, no_such_method
from barrel_p2p.servers.methods import methods_of, refuse_marks
from barrel_p2p.servers.mistakes import new_server
from barrel_p2p.servers.pooled import PooledLoop
from barrel_p2p.servers.results import NOREPLY
from barrel_p2p.servers.server_loop import ServerLoop
from barrel_p2p.servers.start import start_server
from barrel_p2p.support.reason_text import message_text, request_text
from barrel_p2p.term.types import Atom, Pid, Reference

logger = logging.getLogger("barrel_p2p.process")

#: The callbacks, and what every server needs. A ``@method`` may take other names of the class, such as ``stop``.
_NEEDED = (
    *("handle_call", "handle_cast", "handle_info", "handle_continue", "handle_reminder"),
    *("init", "terminate", "handoff", "get_state", "set_state", "at", "continue_", "set_timeout"),
)
USE_TEST_KIT = "In a test, register it in a barrel_p2p.testing.LocalCluster, and call it through its handle"


class NoNode(NotInProcess, RuntimeError):
    """A server was made as a plain object."""


def _may_yield(init: Callable[..., Any]) -> Callable[..., Any]:
    """Lets type checkers accept a coroutine function and an async generator as an override."""
    return init


class GenServer:
    """The base class of servers. A server is a process with a state that handles one message at a time.

    >>> class Counter(GenServer):
    ...     async def init(self, start=0):
    ...         self.n = start
    ...     @method
    ...     async def add(self, amount: int) -> int:
    ...         self.n += amount
    ...         return self.n
    >>> pid = await Counter.start_link(10, name="counter")
    >>> await Counter.at("counter").add(1)
    11

    Other processes and nodes can call the methods that ``@method`` marks. ``handle_call`` and ``handle_cast`` get all
    other requests, as in Erlang.

    The state consists of the attributes of ``self``. Callbacks are awaited, and the next message waits until the
    callback is done. An exception in a callback ends the server and becomes its exit reason. The caller gets it as
    ``CallError``. Every callback may also return or raise ``Stop(reason)``.

    Don't use a server for a value that only one process needs. Mark a method that waits for something slow with
    ``@method(concurrent=True)``, so that the server handles other messages meanwhile.
    """

    max_mailbox: ClassVar[int | None] = None
    """The most messages in the mailbox. ``None`` sets no bound."""
    when_full: ClassVar[WhenFull] = "wait"
    """What a full mailbox does: ``wait`` suspends the sender, ``drop`` skips the message, ``exit`` ends the server."""

    _loop: ServerLoop

    # --- callbacks --------------------------------------------------------------------------------------------------

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        refuse_marks(cls, _NEEDED)
        for name in ("request_id", "cancel_reminder"):  # a mixin may be older than these names, so it wins
            owners = [base for base in cls.__mro__ if name in vars(base)]
            mixin = next((base for base in owners if not is_of_library(base)), None)
            if mixin is not None and mixin is not owners[0]:
                setattr(cls, name, vars(mixin)[name])

    @_may_yield
    async def init(self, *args: Any, **options: Any) -> Any:
        """Set up the state. ``start`` passes its arguments on, and waits until ``init`` is done or yields.

        ::

            async def init(self) -> AsyncIterator[None]:
                async with httpx.AsyncClient() as self.http:
                    yield

        The code after a ``yield`` runs at every end of the server but a kill, and after ``terminate``.

        Returns:
            ``None`` to start the server. ``IGNORE`` or ``Stop(reason)`` don't start it. Then ``start`` raises
            ``StartError`` with reason ``ignore`` or ``reason``.
        """
        return None

    async def handle_call(self, request: Any, from_: Any) -> Any:
        """Handle a ``call`` that names no ``@method``.

        Args:
            request: what the caller sent.
            from_: identifies the call for ``GenServer.reply``.

        Returns:
            The reply, or one of these:

            - ``NOREPLY``: any process replies later by ``GenServer.reply(from_, value)``.
            - ``Stop(reason, reply)``: reply, then stop.
            - ``Stop(reason)``: stop. The caller gets a ``CallError``.
            - ``Reply(value)``: reply with ``value``, even if it is one of these markers.

        Raises:
            Refused: the request is refused. The caller gets this exception, and the server continues.
        """
        if methods_of(type(self)):
            raise no_such_method(self, request)
        if isinstance(getattr(self, "_loop", None), PooledLoop) and lacks_method(self, request):
            raise no_such_method(self, name_in(request) or request)  # Another instance may have it.
        raise RuntimeError(f"{self._title} has no handle_call, but was called with {request_text(request)}")

    async def handle_cast(self, request: Any) -> Any:
        """Handle a ``cast``. Return ``None`` (or ``NOREPLY``), or ``Stop(reason)``."""
        text = f"{self._title} has no handle_cast, but got the cast {request_text(request)}"
        if methods_of(type(self)):
            text += f". To cast a typed method, write cast_method({self._title}.at(...).method, ...)"
        raise RuntimeError(text)

    async def handle_info(self, message: Any) -> Any:
        """Handle any other message, such as ``DOWN``, a trapped ``EXIT`` or ``Atom("timeout")``.

        The results are those of ``handle_cast``. Without this callback, the message is logged as an error.
        """
        process, text = self._loop.process, "%s %s got an unexpected message: %s"
        logger.error(text, self._title, process, message_text(message), extra=fields_of(process.label))

    async def handle_continue(self, argument: Any) -> Any:
        """Continue after ``continue_(argument)``, before the next message. The results are those of ``handle_cast``."""
        raise RuntimeError(f"{self._title} has no handle_continue, but was continued with {request_text(argument)}")

    async def terminate(self, reason: Any) -> Any:
        """Clean up before the server ends. The result is ignored.

        The server calls it after ``Stop``, after a crash of a callback, and at each orderly end, such as a shutdown by
        its supervisor or its node. It isn't called after a kill, or when the crash of a linked process ends the server.
        """

    async def handoff(self) -> Any:
        """Return the state for the next process of an entity, because this one moves or is idle.

        It must be a term. The next process gets it in ``init``. By default that is what was last given to ``save``.
        Return ``NOREPLY`` to keep that state. None deletes it, unless this method has called ``save`` itself.
        If this method or that save fails, an idle entity goes on running, and tries again later.
        """
        return NOREPLY

    async def handle_reminder(self, name: str, *payload: Any, **options: Any) -> Any:
        """Handle a reminder that this entity has set with ``remind_after``. It is removed when this has returned.

        Write ``handle_reminder(self, name)``, or ``handle_reminder(self, name, payload)``.
        An exception ends the process, as in every callback. The next process gets the reminder again, with backoff.
        """
        raise Refused(f"{self._title} has no handle_reminder")

    @property
    def _title(self) -> str:
        """The name of the server in errors and logs."""
        return type(self).__name__

    def get_state(self) -> Any:
        """The state for ``sys:get_state``: by default the public attributes."""
        return {Atom(name): value for name, value in vars(self).items() if not name.startswith("_")}

    def set_state(self, state: Any) -> None:
        """Set the state for ``sys:replace_state``: by default attributes, from a dict."""
        for name, value in state.items():
            setattr(self, name, value)

    def _more_status(self) -> list[Any]:
        """Additional items for ``sys:get_status``."""
        return []

    # --- for callbacks ----------------------------------------------------------------------------------------------

    def continue_(self, argument: Any) -> None:
        """Run ``handle_continue(argument)`` after this callback, before the next message."""
        self._loop.continue_(argument)

    def set_timeout(self, seconds: float | None) -> None:
        """Run ``handle_info(Atom("timeout"))`` if no message comes within ``seconds``.

        The time starts at the end of this callback, and the timeout fires once. Any message cancels it. A ``sys``
        request restarts it, as in OTP. ``None`` cancels a timeout that this callback has set.
        """
        self._loop.timeout = seconds

    async def save(self, state: Any) -> None:
        """Store the state of an entity, so that it is never lost. Only entities can do this.

        >>> await self.save(self.lines)
        >>> return "noted"              # the caller knows that the line survives the death of this node

        Args:
            state: a term of up to 1 MiB. The next process of the entity gets it in ``init``. ``None`` deletes it.

        Raises:
            EncodeError: the state isn't an Erlang term.
            ValueError: the state is too large.
            StateUnavailable: the store is out of reach. The state may or may not be stored.
            StaleEpoch: this process has ended, or another one has taken over the key. This process is ended.
            StoreError: this node is the only host, and its disk refused the state.
        """
        await self._own_loop().save(state)

    async def remind_after(self, name: str, seconds: float, *, payload: Any = None) -> None:
        """Run ``handle_reminder`` in ``seconds``, even if the entity or all nodes restart. Only for entities.

        >>> await self.remind_after("expire", 3600)

        This replaces the entity's earlier reminder of that name.

        Args:
            payload: a term of up to 64 KiB, for ``handle_reminder(name, payload)``.

        Raises:
            TypeError: the class has no ``handle_reminder``, or one that takes no payload.
            ValueError: an argument is wrong, or the record of the entity would be too large.
            StateUnavailable, StaleEpoch, StoreError: as for ``save``.
        """
        await self._own_loop().remind_after(name, seconds, payload)

    async def cancel_reminder(self, name: str) -> None:
        """Remove a reminder of this entity, if it has one of that name. The errors are those of ``save``."""
        await self._own_loop().cancel_reminder(name)

    def _own_loop(self) -> ServerLoop:
        try:
            loop = self._loop
        except AttributeError:
            raise NoNode(f"this {self._title} is a plain object, which no node runs. {USE_TEST_KIT}") from None
        runtime_of(loop.process.runtime)  # checks the thread
        return loop

    # --- starting ---------------------------------------------------------------------------------------------------

    @classmethod
    async def start(
        cls, *args: Any, name: Any = None, timeout: float | None = None, node: Any = None, **options: Any
    ) -> Pid:
        """Start a server without a link, and wait until its ``init`` is done.

        >>> pid = await Counter.start(10, name="counter")

        Args:
            args: the positional arguments of ``init``.
            options: its keyword arguments.
            name: a ``str`` or ``("local", str)`` for this node, ``global_(name)`` or ``via(registry, name)``.
                With ``via("pool", name)``, the server becomes an instance of a pool.
            timeout: seconds that ``init`` may take (``None``: no limit, as in OTP).
            node: the ``Node`` to start on. Only code outside of any process needs it.

        Returns:
            The pid.

        Raises:
            StartError: ``init`` failed, or the name is taken. ``reason`` is that of ``init``, or ``(already_started,
                pid)``. The process is gone.
            TypeError: an argument would not reach ``init``.
        """
        pid, _ = await start_server(new_server(cls), args, options, name=name, timeout=timeout, node=node)
        return pid

    @classmethod
    async def start_link(cls, *args: Any, name: Any = None, timeout: float | None = None, **options: Any) -> Pid:
        """Start a server that is linked with the current process, its parent.

        >>> pid = await Counter.start_link(10, name="counter")

        Arguments and errors are those of ``start``. A failing ``init`` raises only ``StartError``. It sends no exit
        signal, because the link is removed first.
        """
        pid, _ = await start_server(new_server(cls), args, options, name=name, timeout=timeout, link=True)
        return pid

    @classmethod
    async def start_monitor(
        cls, *args: Any, name: Any = None, timeout: float | None = None, **options: Any
    ) -> tuple[Pid, Reference]:
        """Start a server that the current process monitors. The result is its pid and the reference of the monitor.

        >>> pid, ref = await Counter.start_monitor(10)

        Arguments and errors are those of ``start``.
        """
        return await start_server(new_server(cls), args, options, name=name, timeout=timeout, monitor=True)

    # --- calling ----------------------------------------------------------------------------------------------------

    @classmethod
    def at(cls, to: Any, node: Any = None, *, timeout: float | None = 5.0) -> Self:
        """Return a handle for calling the ``@method``s of a running server.

        >>> await Counter.at("counter").add(2)

        Type checkers take the handle for an object of this class, but it has only the marked methods. They raise the
        errors of ``call``.

        Args:
            to: as for ``call``. A name is looked up for each call.
            node: the ``Node`` to call from. Only code outside of any process needs it.
            timeout: seconds to wait for each reply, and for each item of a stream. ``None`` waits for ever.
        """
        handle: Self = handle_class(cls)(to, node, timeout)
        return handle

    # --- functions of the package that are also found here ----------------------------------------------------------

    call = staticmethod(_call.call)
    cast = staticmethod(_call.cast)
    reply = staticmethod(_call.reply)
    stop = staticmethod(_call.stop)
    multi_call = staticmethod(_multi_call.multi_call)
    abcast = staticmethod(_multi_call.abcast)
    send_request = staticmethod(_requests.send_request)
    receive_response = staticmethod(_requests.receive_response)
    wait_response = staticmethod(_requests.wait_response)
