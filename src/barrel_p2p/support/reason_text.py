"""Exit reasons as readable text, for errors and log lines.

A reason is an error with its stack, an exit with the call that failed, or any other term. The text names the error and
its place:

    ValueError: only 10 left (shop.py:12 in handle_call)
    badmatch: ('error', 'enoent') (shop.erl:30 in shop:open/1)
    noproc: no such process (in gen_server:call('till', 'total', 5000))

A text names a request, but not its arguments, which may be secrets.

Any node can send any reason, so a text is short and safe, as those of ``shown`` are.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping
from typing import Any, Final

from barrel_p2p.support.shown import printable, shown

#: Levels of reasons within reasons that are explained: a supervisor within a supervisor, and so on.
MAX_NESTED: Final = 8
MAX_NAME: Final = 255  # characters of an atom
MAX_LINE: Final = 1 << 32
MAX_FIELDS: Final = 8  # of an exception of Elixir that are shown
ELIXIR: Final = "Elixir."
HIDDEN: Final = ("__struct__", "__exception__", "message")  # fields of an exception that are not its own

#: The wrappers of requests, each with the position of its content.
WRAPPERS: Final = {"$gen_call": 2, "$gen_cast": 1, "$within": 2, "$atomic": 2, "$stream": 2, "$keywords": 1}

#: What Erlang's words mean, for reasons that are nothing but a word.
MEANINGS: Final = {
    "badarg": "wrong argument",
    "badarith": "wrong argument in arithmetic",
    "calling_self": "a process can't call itself",
    "function_clause": "no clause of the function matches the arguments",
    "if_clause": "no branch of an if is true",
    "noconnection": "the connection to its node was lost",
    "noproc": "no such process",
    "undef": "no such function",
}


def reason_text(reason: Any, limit: int = 500) -> str:
    """``reason`` as text of at most ``limit`` characters. It never raises.

    >>> reason_text((Atom("badmatch"), 5))
    'badmatch: 5'
    """
    try:
        text = _text(reason, limit, 0)
    except Exception:  # a part that can't be compared with a word, such as an array of numpy
        text = shown(reason, limit)
    return _cut(text, limit)


def request_text(request: object) -> str:
    """A request without its values: the word that it begins with, or else its type.

    >>> request_text(("login", "ann", "a password"))
    'login(...)'
    """
    for wrapper, position in WRAPPERS.items():
        match request:
            case tuple((str(word), *_)) if word == wrapper and len(request) > position:
                request = request[position]
    match request:
        case str():
            return _shown(request, MAX_NAME)
        case tuple((str(word), *_)):
            return f"{_plain(word, MAX_NAME)}(...)"
    return f"<{type(request).__name__}>"


def message_text(message: object) -> str:
    """Name a message without its values. That of a link or a monitor also says who has ended, and why."""
    match message:
        case tuple((str("EXIT" | "DOWN") as signal, *_, process, reason)):
            return f"{signal} of {_shown(process, MAX_NAME)}: {reason_text(reason)}"
    return request_text(message)


class ReasonText:
    """``reason_text`` for a logger. The text is made only if the line is logged."""

    __slots__ = ("_reason",)

    def __init__(self, reason: Any) -> None:
        self._reason = reason

    def __str__(self) -> str:
        return reason_text(self._reason)


def _text(reason: Any, limit: int, depth: int) -> str:
    if depth > MAX_NESTED:
        return "..."
    match reason:
        case (error, [(_, _, _, [*_]), *_] as stack):
            place = _place(stack, error)
            return _cut(_text(error, limit, depth + 1), limit - len(place)) + place
        case (error, []):
            return _text(error, limit, depth + 1)
        case (why, (str(module), str(function), list() as arguments)):
            called = _function(module, function) + _arguments(function, arguments, limit)
            return f"{_text(why, limit, depth + 1)} (in {called})"
        case ("exception", str(name) | bytes(name), str(said) | bytes(said)):
            return _named(_plain(name, MAX_NAME), _plain(said, limit))
        case {"__exception__": True, "__struct__": str(name)}:
            return _named(_module(name), _message(reason, limit))
        case ("failed_to_start_child", child, why):
            return f"child {_shown(child, limit)} did not start: {_text(why, limit, depth + 1)}"
        case ("shutdown" | "EXIT" | "nocatch" as word, why):
            return f"{word}: {_text(why, limit, depth + 1)}"
        case (str(word), *details) if _is_atom(word) and details:
            return _named(word, _shown(details[0] if len(details) == 1 else tuple(details), limit))
    if _is_atom(reason):
        return _named(reason, MEANINGS.get(reason, ""))
    return _shown(reason, limit)


def _cut(text: str, limit: int) -> str:
    return text if len(text) <= limit else text[: max(0, limit - 3)] + "..."


def _named(name: str, details: str) -> str:
    return f"{printable(name)}: {details}" if details else printable(name)


def _message(exception: Mapping[Any, Any], limit: int) -> str:
    """What an exception of Elixir says. Some have no message, but fields from which Elixir makes one."""
    said = exception.get("message")
    if isinstance(said, (str, bytes)) and not _is_atom(said):
        return _plain(said, limit)
    fields = [(key, value) for key, value in itertools.islice(exception.items(), MAX_FIELDS) if key not in HIDDEN]
    return ", ".join(f"{_plain(str(key), MAX_NAME)}={_shown(value, limit)}" for key, value in fields)


def _place(stack: list[Any], error: Any) -> str:
    """Where an error was raised. Erlang's own functions give no line, so the frame of their caller says more."""
    for frame in stack[:3]:
        match frame:
            case (str(module), str(function), arity, [*location]):
                file, line = _file(location)
                if file:
                    python = isinstance(error, tuple) and error[:1] == ("exception",)
                    called = printable(function) if python else _function(module, function) + _arity(arity)
                    return f" ({file}:{line} in {called})"
    match stack[0]:
        case (str(module), str(function), arity, _):
            return f" (in {_function(module, function)}{_arity(arity)})"
    return ""


def _file(location: list[Any]) -> tuple[str, int]:
    file, line = "", 0
    for item in location[:8]:
        match item:
            case ("file", (str() | bytes()) as name):
                file = _plain(name, MAX_NAME)
            case ("file", list() as characters):
                file = _plain(_characters(characters[:MAX_NAME]), MAX_NAME)
            case ("line", int(number)) if 0 < number < MAX_LINE:
                line = number
    return file, line


def _characters(text: list[Any]) -> str:
    """The text of an Erlang string. A Python node sends the bytes of a file name, and Erlang its characters."""
    try:
        return bytes(text).decode(errors="replace")
    except (TypeError, ValueError):
        return "".join(chr(c) for c in text if isinstance(c, int) and 0 < c < 0x110000)


def _function(module: str, function: str) -> str:
    separator = "." if module.startswith(ELIXIR) else ":"
    return f"{_module(module)}{separator}{printable(function)}"


def _module(name: str) -> str:
    return printable(name.removeprefix(ELIXIR))


def _arity(arity: Any) -> str:
    """The number of arguments. The first frame of a stack may have the arguments themselves."""
    count = len(arity) if isinstance(arity, list) else arity
    return f"/{count}" if isinstance(count, int) and 0 <= count < 256 else ""


def _arguments(function: str, arguments: list[Any], limit: int) -> str:
    """Only the functions that address a server have arguments whose meaning is known."""
    if function not in ("call", "stop") or len(arguments) not in (2, 3):
        return _arity(arguments)
    server, request, *timeout = arguments
    parts = [_shown(server, limit), request_text(request)]
    parts += [_shown(each, limit) for each in timeout]
    return f"({', '.join(parts)})"


def _plain(text: str | bytes, limit: int) -> str:
    start = text[:limit]
    cut = "..." if len(text) > limit else ""
    return printable(start.decode(errors="replace") if isinstance(start, bytes) else start) + cut


def _shown(value: Any, limit: int) -> str:
    return shown(value, limit, bare_atoms=True)


def _is_atom(value: Any) -> bool:
    """Whether ``value`` is an atom. This module can't import the class, because the module of errors needs it."""
    return isinstance(value, str) and type(value) is not str
