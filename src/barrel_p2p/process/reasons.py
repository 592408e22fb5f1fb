"""Exit reasons: Erlang's atoms, and the conversion of Python exceptions."""

from __future__ import annotations

import asyncio
import os
import traceback
from pathlib import Path
from types import TracebackType
from typing import Any, Final

from barrel_p2p.errors import ExitReason, Refused, RemoteError
from barrel_p2p.support.shown import encodable
from barrel_p2p.term.types import Atom

NORMAL: Final = Atom("normal")
KILL: Final = Atom("kill")
KILLED: Final = Atom("killed")
NOPROC: Final = Atom("noproc")
NOCONNECTION: Final = Atom("noconnection")
SHUTDOWN: Final = Atom("shutdown")
TIMEOUT: Final = Atom("timeout")
STATE_UNAVAILABLE: Final = Atom("state_unavailable")

EXIT: Final = Atom("EXIT")
DOWN: Final = Atom("DOWN")
PROCESS: Final = Atom("process")
EXCEPTION: Final = Atom("exception")
NOCATCH: Final = Atom("nocatch")

#: An atom has at most 255 characters (external term format). A longer text stays a binary.
MAX_ATOM: Final = 255
#: Frames of a stack that are kept: enough to find the fault, few enough to send.
MAX_FRAMES: Final = 32
#: Characters of an exception's message that are kept.
MAX_MESSAGE: Final = 4096
#: The directory of this library, to tell its code from that of users.
OURS: Final = f"{Path(__file__).parents[1]}{os.sep}"
#: That of Python's own modules. Installed packages may be below it.
PYTHONS: Final = f"{Path(os.__file__).parent}{os.sep}"
PACKAGES: Final = (f"{PYTHONS}site-packages{os.sep}", f"{PYTHONS}dist-packages{os.sep}")


def is_orderly(reason: Any) -> bool:
    """Whether a reason is ``normal``, ``shutdown`` or ``{shutdown, Term}``.

    Such an end is not logged, and it doesn't restart a transient child.
    """
    if isinstance(reason, tuple):
        return len(reason) == 2 and is_word(reason[0], SHUTDOWN)
    return isinstance(reason, Atom) and reason in (NORMAL, SHUTDOWN)


def is_word(term: Any, *words: str) -> bool:
    """Whether a term is one of these atoms.

    Code that compares terms of other nodes uses this. A term can be an array of numpy, and comparing an array with a
    word has no truth value.
    """
    return isinstance(term, str) and term in words


def is_signal(message: Any, kind: Atom, size: int) -> bool:
    """Whether a message is a tuple of this size that begins with the atom ``kind``."""
    return isinstance(message, tuple) and len(message) == size and is_word(message[0], kind)


#: Exceptions that end a program or a task in order. Any other one is a crash, whether or not it is an ``Exception``:
#: a panic in an extension written in Rust is none. ``is_unwinding`` of steps.py also tells whose cancellation it is.
UNWINDING: Final = (asyncio.CancelledError, GeneratorExit, KeyboardInterrupt, SystemExit)


def as_reason(reason: Any) -> Any:
    """Turn a plain ``str`` into the atom, because Erlang's reasons are atoms, and a ``str`` would be a binary."""
    if type(reason) is str and len(reason) <= MAX_ATOM:
        return Atom(reason)
    return reason


def ungrouped(error: BaseException) -> BaseException:
    """The first refusal of an exception group that holds only refusals. Any other exception stands for itself."""
    if not isinstance(error, BaseExceptionGroup):
        return error
    members = [ungrouped(member) for member in error.exceptions]
    if all(isinstance(member, Refused) for member in members):
        return members[0]
    return error


def reason_of(error: BaseException) -> Any:
    """The exit reason of a process that ``error`` has ended.

    - ``Exit`` and the errors of calls contain their reason.
    - A ``RemoteError`` gives the reason that a process of the remote node would have had.
    - Any other exception gives an error with its stack, as in Erlang.
    """
    error = ungrouped(error)
    if isinstance(error, ExitReason):
        return as_reason(error.exit_term)
    if isinstance(error, RemoteError):
        if error.kind == "exit":
            return error.reason
        if error.kind == "throw":
            return ((NOCATCH, error.reason), _stack(error))
        return (error.reason, error.stack if isinstance(error.stack, list) else [])
    return error_term(error)


def error_term(error: BaseException) -> tuple[Any, list[Any]]:
    """A Python exception as an Erlang term: ``{exception, Type, Message}`` and a stack of ``{M, F, Arity, Location}``.

    The stack may go to another node. So it has only the user's frames, and it shows no directories of this host. An
    error in ``json.loads`` therefore names the line that called it.
    """
    return (EXCEPTION, type(error).__name__, encodable(_text(error)[:MAX_MESSAGE])), _stack(error)


def user_traceback(error: BaseException) -> tuple[type[BaseException], BaseException, TracebackType | None]:
    """The ``exc_info`` for ``logging``, with a traceback that begins at the user's first frame.

    Frames of this library below that one stay, because they show what the user called. A traceback without any frame of
    the user stays whole.
    """
    trace = error.__traceback__
    while trace is not None and trace.tb_frame.f_code.co_filename.startswith(OURS):
        trace = trace.tb_next
    return type(error), error, trace or error.__traceback__


def _stack(error: BaseException) -> list[Any]:
    """``extract_tb`` would also read the source files and find the columns, which costs more than the crash itself."""
    frames = [(frame.f_code, line) for frame, line in traceback.walk_tb(error.__traceback__)]
    frames = [(code, line) for code, line in frames if not code.co_filename.startswith(OURS)]
    frames = [(code, line) for code, line in frames if not is_pythons(code.co_filename)] or frames
    stack = []
    for code, line in reversed(frames[-MAX_FRAMES:]):
        file = Path(code.co_filename).name[:MAX_ATOM]
        location = [(Atom("file"), list(os.fsencode(file))), (Atom("line"), line or 0)]
        module = encodable(file.removesuffix(".py"))[:MAX_ATOM]
        stack.append((Atom(module), Atom(code.co_name[:MAX_ATOM]), 0, location))
    return stack


def is_pythons(file: str) -> bool:
    """Whether a file belongs to the standard library."""
    return file.startswith("<frozen ") or (file.startswith(PYTHONS) and not file.startswith(PACKAGES))


def _text(error: BaseException) -> str:
    if isinstance(error, BaseExceptionGroup):  # Its own text only counts its members.
        first = error.exceptions[0]
        return f"{_own_text(error)}: {type(first).__name__}: {_text(first)}"
    return _own_text(error)


def _own_text(error: BaseException) -> str:
    try:
        return str(error)
    except Exception:  # a faulty __str__ must not hide the crash
        return "<no text: __str__ failed>"
