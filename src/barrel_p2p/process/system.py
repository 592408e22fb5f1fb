"""Inspects and controls running servers, like Erlang's ``sys``.

A server answers ``get_state``, ``replace_state``, ``get_status``, ``suspend``, ``resume`` and ``terminate``. Other
requests get OTP's error for an unknown one.

A reply with a state is ``{ok, State}``, because ``sys`` of OTP 27 and later requires the pair. OTP 25 expects the bare
state, so it shows the pair. The server can't know which version asks.

Processes of this node may send all of these requests, and so may the nodes in ``admin_nodes``. Others may only send
``terminate``, because an exit signal does the same.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Final

from barrel_p2p.errors import CallError, EncodeError
from barrel_p2p.process.call import SYSTEM, gen_call, reply
from barrel_p2p.process.current import runtime_of
from barrel_p2p.process.process import Process
from barrel_p2p.process.reasons import is_word
from barrel_p2p.process.signals import Genuine
from barrel_p2p.support.shown import Shown, printable, shown
from barrel_p2p.term.codec import encode
from barrel_p2p.term.types import Atom, Pid

logger = logging.getLogger("barrel_p2p.process")

OK: Final = Atom("ok")
ERROR: Final = Atom("error")
NOT_ALLOWED: Final = Atom("not_allowed")
#: A request that no server knows. The error in reply shows that the server has worked through its mailbox.
PROBE: Final = Atom("barrel_p2p_probe")
MAX_DEPTH: Final = 20  # levels that ``sendable`` looks into: deeper ones become text
MAX_TEXT: Final = 1_000  # characters of such a text


# --- asking -----------------------------------------------------------------------------------------------------------


async def get_state(to: Any, timeout: float | None = 5.0, *, node: Any = None) -> Any:
    """The state of a server.

    >>> await get_state("counter")
    {Atom('n'): 11}

    Args:
        to: a Python or Erlang server, as for ``call``.
        timeout: seconds to wait. ``None`` waits for ever.
        node: the ``Node`` to call from. Only code outside of any process needs it.

    Returns:
        For a Python server, by default its public attributes as a dict.
    """
    return _ok(await gen_call(SYSTEM, to, Atom("get_state"), timeout, runtime_of(node)))


async def replace_state(
    to: Any, function: Callable[[Any], Any], timeout: float | None = 5.0, *, node: Any = None
) -> Any:
    """Replace the state of a Python server of this node by ``function(state)``, and return the new state."""
    return _ok(await gen_call(SYSTEM, to, (Atom("replace_state"), function), timeout, runtime_of(node)))


async def get_status(to: Any, timeout: float | None = 5.0, *, node: Any = None) -> Any:
    """OTP's status term: ``{status, Pid, {module, gen_server}, [PDict, SysState, Parent, Debug, Misc]}``."""
    return _ok(await gen_call(SYSTEM, to, Atom("get_status"), timeout, runtime_of(node)))


async def suspend(to: Any, timeout: float | None = 5.0, *, node: Any = None) -> None:
    """Make a server handle only system messages, until ``resume``. All other messages wait."""
    _ok(await gen_call(SYSTEM, to, Atom("suspend"), timeout, runtime_of(node)))


async def resume(to: Any, timeout: float | None = 5.0, *, node: Any = None) -> None:
    """Resume a suspended server."""
    _ok(await gen_call(SYSTEM, to, Atom("resume"), timeout, runtime_of(node)))


def _ok(answer: Any) -> Any:
    """The state in a reply: ``{ok, State}``, or the bare state from OTP 25. ``{error, Reason}`` is a failure."""
    if isinstance(answer, tuple) and len(answer) == 2 and type(answer[0]) is Atom:
        if answer[0] == ERROR:
            hint = ""
            if isinstance(answer[1], tuple) and answer[1][:1] == (NOT_ALLOWED,):
                hint = ". A Python node allows this to the nodes in its admin_nodes, but not for its own services"
            raise CallError(answer[1], f"the server refused: {shown(answer[1])}{hint}")
        if answer[0] == OK:
            return answer[1]
    return answer


# --- answering --------------------------------------------------------------------------------------------------------


def is_refused(process: Process, message: Any) -> bool:
    """Whether ``message`` is a request of ``sys`` that its sender may not make. Such a request is answered here.

    A process that forwards messages has to ask this. Otherwise it would lend the powers of its node to any sender.
    """
    match message:
        case (Atom() as kind, (Pid() as asking, _) as from_, request) if (
            kind == SYSTEM and type(message) is not Genuine
        ):
            what = request[0] if isinstance(request, tuple) and len(request) == 2 else request
            if is_word(what, "terminate"):
                return False
            reply_safely(from_, (ERROR, (NOT_ALLOWED, what)))
            if is_word(what, PROBE):
                return True
            text = "%s may not send the request %s of sys to %s: its node is not in admin_nodes"
            logger.warning(
                text, asking, request_text(what), process
            )  # without a peer: anybody could have named that process
            return True
    return False


def request_text(what: Any) -> str | Shown:
    return printable(what) if type(what) is Atom else Shown(what, 100)


def reply_safely(from_: Any, value: Any) -> None:
    try:
        reply(from_, value)
    except EncodeError:  # a state may hold anything
        reply(from_, sendable(value))


def sendable(value: Any, depth: int = 0) -> Any:
    """``value`` with text in place of each part that isn't an Erlang term."""
    try:
        encode(value)
    except EncodeError:
        if depth < MAX_DEPTH:
            if isinstance(value, list):
                return [sendable(item, depth + 1) for item in value]
            if isinstance(value, tuple):
                return tuple(sendable(item, depth + 1) for item in value)
            if isinstance(value, dict):
                return {sendable(key, depth + 1): sendable(item, depth + 1) for key, item in value.items()}
        return shown(value, MAX_TEXT)
    return value
