"""Requests whose replies are awaited later (``gen_server:send_request``).

On the wire, a request is a call (see ``call.py``). It holds an alias and a monitor, which are released when its future
is done. That happens when the reply arrives, when the server ends, or when the ``Request`` is abandoned or collected.
In OTP, a reply that nobody takes stays in the mailbox. Here it never gets there.
"""

from __future__ import annotations

import asyncio
from collections.abc import Generator
from functools import partial
from typing import Any, Final

from barrel_p2p.errors import CallError, CallTimeout, EncodeError, Refused
from barrel_p2p.process.call import (
    GEN_CALL,
    address_text,
    alias_tag,
    call_error,
    end_call,
    find_server,
    has_missed,
    isolated,
    open_alias,
    refusal_of,
)
from barrel_p2p.process.current import caller_in, runtime_of
from barrel_p2p.process.deadlines import EXPIRED
from barrel_p2p.process.names import ServerName
from barrel_p2p.process.reasons import NOPROC, TIMEOUT
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.process.signals import Down, Monitor
from barrel_p2p.process.threads import loop_only
from barrel_p2p.process.traced import Span, error_type_of, target_name
from barrel_p2p.support.futures import set_result
from barrel_p2p.term.types import Atom

_LOCATION: Final = (Atom("gen_server"), Atom("send_request"))


@loop_only("_runtime", but="done")
class Request:
    """A request that ``send_request`` has sent. ``await request`` waits for the reply.

    A request that you no longer need can simply be forgotten. It is abandoned when Python collects it.
    """

    __slots__ = ("_future", "_location", "_monitor", "_runtime", "_target", "_to")

    def __init__(self, future: asyncio.Future[Any], runtime: Runtime, to: Any, target: Any, location: Any) -> None:
        self._future = future
        self._runtime = runtime
        self._to = to
        self._target = target
        self._location = location
        self._monitor: Monitor | None = None  # None if nobody has the name

    def __await__(self) -> Generator[Any, Any, Any]:
        return receive_response(self).__await__()

    def done(self) -> bool:
        """Whether ``await request`` would return or raise at once (``gen_server:check_response``)."""
        return self._future.done()

    def abandon(self) -> None:
        """Stop waiting for the reply, which is then dropped. It has no effect if the reply is here already."""
        set_result(self._future, EXPIRED)

    def __del__(self) -> None:
        if not self._future.done() and not self._runtime.loop.is_closed():
            # the garbage collector may run in any thread, at any moment
            self._runtime.loop.call_soon_threadsafe(set_result, self._future, EXPIRED)

    def __repr__(self) -> str:
        return f"<Request to {self._to!r}{', done' if self.done() else ''}>"


def send_request(to: Any, request: Any, *, node: Any = None) -> Request:
    """Send a request to a server without waiting for the reply (``gen_server:send_request``).

    >>> request = send_request(("counter", "other@127.0.0.1"), "inc")
    >>> ...                                     # other work in the meantime
    >>> n = await request

    Args:
        to: a ``Pid``, a name of this node, a ``(name, node)``, or a ``global_`` / ``via`` name.
        request: any value. ``handle_call`` of the server gets it.
        node: the ``Node`` to call from. Only code outside of any process needs it.

    Returns:
        The request. If the server doesn't exist, ``await request`` raises the error.

    Raises:
        EncodeError: the server is on another node, and the request isn't an Erlang term. Nothing was sent.
        TypeError: ``to`` isn't an address, or a ``via`` name whose registry answers only to ``await``.
    """
    runtime = runtime_of(node)
    if runtime.tracing.spans is None:
        return _send(runtime, to, request)
    span = runtime.tracing.spans.client(target_name(to), "handle_call")
    try:
        sent = _send(runtime, to, request)
    except BaseException as error:
        span.end(error_type_of(error))
        raise
    finally:
        span.leave()
    sent._future.add_done_callback(partial(_end_span, span, runtime, sent._target))
    return sent


def _end_span(span: Span, runtime: Runtime, target: Any, future: asyncio.Future[Any]) -> None:
    answer = future.result()
    if type(answer) is Down:
        span.end(error_type_of(call_error(runtime, answer.reason, target, target, None)))
    elif answer is EXPIRED:
        span.end(CallTimeout.__name__)
    else:
        span.end(error_type_of(answer) if isinstance(answer, Refused) else None)


def _send(runtime: Runtime, to: Any, request: Any) -> Request:
    caller = caller_in(runtime)
    target = find_server(to, runtime)
    location = (*_LOCATION, [to.term() if isinstance(to, ServerName) else to, request])
    future: asyncio.Future[Any] = runtime.loop.create_future()
    sent = Request(future, runtime, to, target, location)
    if target is None:
        future.set_result(Down(NOPROC))
        return sent
    pid = runtime.pid if caller is None else caller.pid
    ref = runtime.reference()
    # If this raises, there is nothing to release.
    monitor = runtime.monitor(pid, lambda reason: set_result(future, Down(reason)), target, ref)
    sent._monitor = monitor
    open_alias(runtime, monitor, future)
    # The callback must not refer to the ``Request``, else the request could never be collected.
    future.add_done_callback(lambda _: end_call(runtime, monitor))
    if not future.done():
        try:
            message = (GEN_CALL, (pid, alias_tag(ref)), isolated(monitor.target, request))
            runtime.send(caller, target, message if monitor.target is None else runtime.tracing.local(message))
        except EncodeError as error:
            sent.abandon()
            raise error.in_content() from None
        except BaseException:
            sent.abandon()
            raise
    return sent


async def receive_response(request: Request, timeout: float | None = None) -> Any:
    """Wait for the reply to a request, and abandon the request on timeout (``gen_server:receive_response``).

    >>> n = await receive_response(request, 1.0)

    ``await request`` does the same without a timeout. A request that has its reply may be awaited again.

    Args:
        request: what ``send_request`` returned.
        timeout: seconds to wait. ``None`` waits for ever.

    Returns:
        The reply.

    Raises:
        CallTimeout: no reply came in time, or the request was abandoned before. A late reply is dropped.
        Refused, NoProc, NodeDown, CallError: as for ``call``.
    """
    try:
        return await wait_response(request, timeout)
    finally:
        request.abandon()


async def wait_response(request: Request, timeout: float | None = None) -> Any:
    """Wait for the reply to a request, and keep the request on timeout (``gen_server:wait_response``).

    >>> n = await wait_response(request, 0.1)

    Args:
        request: what ``send_request`` returned.
        timeout: seconds to wait. ``None`` waits for ever.

    Returns:
        The reply.

    Raises:
        CallTimeout: no reply came in time. It can still come, so you may wait again.
        Refused, NoProc, NodeDown, CallError: as for ``call``.
    """
    future = request._future
    if not future.done():
        await wait_for([request], timeout)
    else:
        await request._runtime.time_slice.give_way()
    if not future.done():
        raise CallTimeout(
            TIMEOUT, f"no answer from {address_text(request._to)} within {timeout} s", call=request._location
        )
    answer = future.result()
    if type(answer) is Down:
        raise _error_of(request, answer.reason)
    if answer is EXPIRED:
        raise CallTimeout(TIMEOUT, f"the request to {address_text(request._to)} was abandoned", call=request._location)
    if isinstance(answer, Refused):
        raise refusal_of(answer, request._location)
    return answer


def _error_of(request: Request, reason: Any) -> CallError:
    """The error of a request whose server has ended."""
    is_missed = request._monitor is None or has_missed(request._monitor, reason)
    error = call_error(request._runtime, reason, request._to, request._target, request._location)
    return error._with_outcome(may_have_run=not is_missed)


async def wait_for(requests: list[Request], timeout: float | None) -> None:
    """Wait until all requests are done, or for ``timeout`` seconds. All must belong to the same runtime."""
    if not requests:
        return
    caller = caller_in(runtime_of(requests[0]._runtime))
    if caller is not None and caller.bounded:
        caller.begin_selective_receive()  # a full mailbox would hold up the replies
    try:
        await asyncio.wait([request._future for request in requests], timeout=timeout)
    finally:
        if caller is not None and caller.bounded:
            caller.end_selective_receive()


def answer_of(request: Request) -> tuple[Any] | None:
    """The reply as a tuple of one item, or ``None`` if there is none."""
    answer = request._future.result() if request._future.done() else EXPIRED
    return None if answer is EXPIRED or type(answer) is Down else (answer,)
