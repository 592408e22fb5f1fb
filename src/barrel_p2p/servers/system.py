"""The server's side of the requests of OTP's ``sys``. ``process/system.py`` describes them."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any

from barrel_p2p.process.call import SYSTEM
from barrel_p2p.process.reasons import NOCONNECTION, is_signal, is_word
from barrel_p2p.process.signals import Genuine
from barrel_p2p.process.system import ERROR, NOT_ALLOWED, OK, PROBE, is_refused, reply_safely, request_text
from barrel_p2p.servers.results import Stop
from barrel_p2p.term import io_lib
from barrel_p2p.term.types import Atom

if TYPE_CHECKING:
    from barrel_p2p.servers.server_loop import ServerLoop

logger = logging.getLogger("barrel_p2p.process")


def is_probe(message: Any) -> bool:
    """Whether a message only asks if the server is responsive."""
    return is_signal(message, SYSTEM, 3) and is_word(message[2], PROBE)


def handle_system(loop: ServerLoop, message: tuple[Any, Any, Any]) -> None:
    """Handle one system message. It can inspect a protected process, but not change it."""
    if is_refused(loop.process, message):
        return
    _, from_, request = message
    what, argument = request if isinstance(request, tuple) and len(request) == 2 else (request, None)
    runtime, asking = loop.process.runtime, from_[0]
    if loop.process.pid in runtime.protected and not is_word(what, "get_state", "get_status"):
        reply_safely(from_, (ERROR, (NOT_ALLOWED, what)))
        return
    if asking.node != runtime.name and not is_word(what, PROBE):
        text = "%s sends the request %s of sys to %s"
        logger.info(text, asking, request_text(what), loop.process, extra={"peer": asking.node})
    if not isinstance(what, str):
        what = None
    if what == "terminate":
        reply_safely(from_, OK)
        raise Stop(argument)
    if what in ("get_state", "replace_state", "get_status"):
        reply_safely(from_, _inspect(loop, what, argument))
    elif what == "suspend":
        _suspend(loop, asking.node)
        reply_safely(from_, OK)
    elif what == "resume":
        forget_suspender(loop)
        loop.suspended = False
        reply_safely(from_, OK)
    else:
        reply_safely(from_, (ERROR, (Atom("unknown_system_msg"), request)))


def _suspend(loop: ServerLoop, node: Atom) -> None:
    """Suspend a server. If another node asks, it is resumed when that node is lost.

    Otherwise nobody might resume it, and its mailbox would grow for ever.
    """
    runtime, process = loop.process.runtime, loop.process
    can_end = not loop.suspended or loop.suspender is not None
    forget_suspender(loop)
    loop.suspended = True

    def lost(reason: Any) -> None:
        if is_word(reason, NOCONNECTION):
            logger.warning("%s is resumed: %s, which suspended it, is lost", process, node, extra={"peer": node})
            process.put(Genuine((SYSTEM, (runtime.pid, None), Atom("resume"))))

    if node != runtime.name and can_end:
        kernel = (Atom("net_kernel"), node)  # lives as long as its node, while the asking process may end at once
        loop.suspender = runtime.watch(kernel, lost)


def forget_suspender(loop: ServerLoop) -> None:
    """Watch the node that suspended a server no longer."""
    if loop.suspender is not None:
        loop.process.runtime.end_monitor(loop.suspender)
        loop.suspender = None


def _inspect(loop: ServerLoop, what: str, function: Any) -> Any:
    """Answer a request that runs the program's code. An exception fails only the request."""
    if what == "replace_state" and not callable(function):
        return (ERROR, Atom("not_supported"))  # a fun of an Erlang node can't run here
    try:
        if what == "get_status":
            return _status(loop)
        if what == "replace_state":
            loop.server.set_state(function(loop.server.get_state()))
        return (OK, loop.server.get_state())
    except Exception as error:
        logger.warning("%s of %s failed", what, loop.process, exc_info=error)
        return (ERROR, (Atom("callback_failed"), repr(error)))


def _status(loop: ServerLoop) -> Any:
    """The term of ``gen_server:format_status``, which ``supervisor:get_callback_module`` and others take apart."""
    process = loop.process
    state = Atom("suspended" if loop.suspended else "running")
    parent = process.pid if loop.parent is None else loop.parent.pid
    ancestors = [] if loop.parent is None else [loop.parent.name or parent]
    module = Atom(loop.server._title)
    dictionary = [(Atom("$initial_call"), (module, Atom("init"), 1)), (Atom("$ancestors"), ancestors)]
    header = f"Status for generic server {process.name or io_lib.write(process.pid)}"
    data = [(_text("Status"), state), (_text("Parent"), parent), (_text("Logged events"), [])]
    misc = [
        (Atom("header"), _text(header)),
        (Atom("data"), data),
        (Atom("data"), [(_text("State"), loop.server.get_state())]),
        *loop.server._more_status(),
    ]
    return (
        Atom("status"),
        process.pid,
        (Atom("module"), Atom("gen_server")),
        [dictionary, state, parent, [], misc],
    )


def _text(text: str) -> list[int]:
    """An Erlang string, which is a list of characters."""
    return [ord(character) for character in text]
