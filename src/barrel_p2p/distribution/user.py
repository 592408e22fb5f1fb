"""``user``: the I/O server of a node, and the default group leader of its processes.

It implements OTP's "Erlang I/O Protocol". Text from processes of any node goes to ``write``, by default standard
output. ``io:format`` sends the name of a function and its arguments. Only ``format``, ``fwrite``, ``write`` and
``print`` of ``io_lib`` are known here (``term.io_lib``), and no code runs for a peer. There is no input: readers get
``eof``, as with ``erl -noinput``.

All costs are bounded. A sender that fills the mailbox waits, and nothing is read from its node meanwhile. Each request
has a limit for its text and for the work. A thread formats and writes the text of many requests at once. So neither a
large term nor a slow terminal blocks the node.

In text of other nodes, characters that control a terminal are escaped. They could hide text or change the title of the
window.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Iterator
from time import thread_time
from typing import Any, Final

from barrel_p2p.process.api import process_flag, receive, send
from barrel_p2p.process.current import current_process
from barrel_p2p.process.io import IO_LIB, IO_REPLY, IO_REQUEST
from barrel_p2p.process.signals import Genuine
from barrel_p2p.support.executors import in_thread
from barrel_p2p.support.shown import harmless, shown
from barrel_p2p.term import io_lib
from barrel_p2p.term.codec import give_way
from barrel_p2p.term.types import Atom, Pid

log = logging.getLogger("barrel_p2p.io")

MAX_WAITING = 1_000  # requests in the mailbox
MAX_BATCH = 64  # requests that are written at once
MAX_BATCH_S = 0.002  # of work for them. The event loop frees them together, which takes long for large terms
ESCAPED_AT_ONCE = 8192  # characters
MAX_REQUESTS = 1_000  # members of one ``{requests, List}``

OK: Final = Atom("ok")
ERROR: Final = Atom("error")
EOF: Final = Atom("eof")
ENOTSUP: Final = Atom("enotsup")
_PUT_CHARS = Atom("put_chars")
_REQUEST = Atom("request")
_ENCODINGS = ("latin1", "unicode", "utf8")
_READS = ("get_line", "get_chars", "get_until", "get_password")


class _PacedWork(io_lib.Work):
    """Work on a thread. Without pauses, the event loop would wait 5 ms for the interpreter in each turn."""

    def spend(self, characters: int) -> None:
        give_way()
        super().spend(characters)


def to_stdout(text: str) -> None:
    """Write to the current ``sys.stdout``. Characters that its encoding lacks are escaped."""
    encoding = sys.stdout.encoding or "utf-8"
    sys.stdout.write(text.encode(encoding, "backslashreplace").decode(encoding))
    sys.stdout.flush()


async def serve(write: Callable[[str], object]) -> None:
    """The process ``user``. It ends with the node, after all earlier requests."""
    process_flag("trap_exit", True)
    process = current_process()
    ending = False
    while not ending:
        requests: list[tuple[Any, ...]] = []
        message = await receive()
        while True:
            match message:
                case (kind, Pid(), _, _) if kind == IO_REQUEST:
                    requests.append(message)
                case (Atom("EXIT"), _, _) if process.runtime.is_exit_by_node(process, message):
                    ending = True
            if ending or len(requests) >= MAX_BATCH:
                break
            try:
                message = await receive(timeout=0)
            except TimeoutError:
                break
        while requests:
            replies = await in_thread(_print, write, requests)
            for (_, sender, reply_as, _), reply in zip(requests, replies, strict=False):
                send(sender, (IO_REPLY, reply_as, reply))
            del requests[: len(replies)]


def _print(write: Callable[[str], object], requests: list[tuple[Any, ...]]) -> list[Any]:
    """Write the texts of the first requests at once, and return the replies to them."""
    replies, text = [], ""
    end = thread_time() + MAX_BATCH_S
    for message in requests:
        try:
            reply, printed = answer(message[3])
        except Exception as error:  # such as a dict that another process of this node changes meanwhile
            log.error("a request to user failed: %r", error)
            reply, printed = (ERROR, _REQUEST), ""
        replies.append(reply)
        text += printed if type(message) is Genuine else "".join(_escaped(printed))
        if len(text) >= io_lib.MAX_TEXT or thread_time() > end:
            break
    if text:
        try:
            write(text)
        except Exception as error:  # a closed output must not end the group leader of all processes
            log.error("%d characters for user were not written: %r", len(text), error)
            return [reply if reply is not OK else (ERROR, _PUT_CHARS) for reply in replies]
    return replies


def _escaped(text: str) -> Iterator[str]:
    for start in range(0, len(text), ESCAPED_AT_ONCE):
        give_way()
        yield harmless(text[start : start + ESCAPED_AT_ONCE])


def answer(request: Any, limit: int = io_lib.MAX_TEXT, work: io_lib.Work | None = None) -> tuple[Any, str]:
    """The reply to a request, and the text to print: at most ``limit`` characters and a few dots.

    ``work`` is what may still be done for the message. A request within another one shares it.
    """
    if request == "getopts":
        return [(Atom("binary"), False), (Atom("encoding"), Atom("unicode"))], ""
    if not isinstance(request, tuple) or not request or not isinstance(request[0], Atom):
        return (ERROR, _REQUEST), ""
    what, *args = request
    if what == "put_chars" and args:
        try:
            return OK, _text(args, limit, work or _PacedWork())
        except ValueError:
            return (ERROR, args[-2] if len(args) >= 3 and isinstance(args[-2], Atom) else _PUT_CHARS), ""
    if what in _READS:
        return EOF, ""
    if what in ("setopts", "get_geometry"):
        return (ERROR, ENOTSUP), ""
    if what == "requests" and len(args) == 1 and isinstance(args[0], list) and work is None:
        reply: Any = OK
        texts = ""
        work = _PacedWork()
        for each in args[0][:MAX_REQUESTS]:
            reply, text = answer(each, limit - len(texts), work)
            texts += text
            if isinstance(reply, tuple) or len(texts) >= limit:
                break  # an error ends the request
        return reply, texts
    return (ERROR, _REQUEST), ""


def _text(args: list[Any], limit: int, work: io_lib.Work) -> str:
    """The text of ``put_chars``: ``[Chars]`` or ``[M, F, Args]``, after an encoding. Very old nodes send no
    encoding."""
    latin1 = True
    if len(args) in (2, 4):
        if args[0] not in _ENCODINGS:
            raise ValueError(f"there is no encoding {shown(args[0], 100)}")
        latin1 = args[0] == "latin1"
        args = args[1:]
    if len(args) == 1:
        return io_lib.chars(args[0], latin1=latin1, limit=limit, work=work)
    if len(args) != 3:
        raise ValueError("put_chars takes characters, or a function and its arguments")
    module, function, arguments = args
    if module == IO_LIB and isinstance(arguments, list):
        match function, arguments:
            case ("format" | "fwrite", [form, list() as terms]):
                return io_lib.format(form, terms, limit=limit, work=work)
            case ("write", [term]):
                return io_lib.write(term, limit=limit, work=work)
            case ("print", [term]):
                return io_lib.write(term, strings=True, limit=limit, work=work)
    raise ValueError(f"{module}:{function} is not known here")
