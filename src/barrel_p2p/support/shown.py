"""Short, safe texts for values from other nodes, for log lines, errors and terminals.

``repr`` is not suitable. For a value of 100 MB it takes seconds and some hundred MB, although a few hundred characters
are needed. For an integer with more than 4,300 digits it raises ``ValueError``.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.support.cuts import MAX_COMPARED, cut_name

MAX_DEPTH: Final = 20  # levels that are shown
MAX_BITS: Final = 2_000  # of an integer in decimal: Python can be configured to refuse more than 640 digits
_TUPLE_REPR: Final[Any] = tuple.__repr__
_STRUCT_REPR: Final[Any] = Struct.__repr__  # any other is the program's own


#: Characters that control a terminal, change the direction of a text, or are no UTF-8. Newline and tab are harmless.
_CONTROLS: Final = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u200e\u200f\u202a-\u202e\u2066-\u2069\ud800-\udfff]")


def encodable(text: str) -> str:
    """``text`` with its surrogates escaped. Python has them for the bytes of a file name that aren't UTF-8."""
    return text if text.isascii() else text.encode(errors="backslashreplace").decode()


def with_encodable_texts(reason: Any, levels: int = MAX_DEPTH) -> Any:
    """The reason of an exit or a refusal, which must reach the other node whatever its texts quote."""
    kind = type(reason)
    if isinstance(reason, str):
        text = encodable(reason)
        return reason if text == reason else text
    if levels and kind in (tuple, list):
        return kind([with_encodable_texts(part, levels - 1) for part in reason])
    if levels and kind is dict:
        return dict(with_encodable_texts(pair, levels) for pair in reason.items())
    return reason


def harmless(text: str) -> str:
    """``text`` with all characters escaped that could control a terminal. Lines stay lines, unlike in ``printable``."""
    return _CONTROLS.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def printable(text: str) -> str:
    """``text`` with all characters escaped that could start a new line or control a terminal."""
    return text if text.isprintable() else "".join(c if c.isprintable() else ascii(c)[1:-1] for c in text)


def name_text(name: Any, limit: int) -> str:
    """The name of a service or a process, in at most ``limit`` characters."""
    if not isinstance(name, (str, bytes)):
        return cut_name(shown(name, MAX_COMPARED, bare_atoms=True), limit)
    start = name[:MAX_COMPARED]
    return cut_name(encodable(start.decode("utf-8", "replace") if isinstance(start, bytes) else start), limit)


def shown(value: Any, limit: int = 500, *, bare_atoms: bool = False) -> str:
    """``repr(value)``, cut after ``limit`` characters. The cost depends only on the limit. It never raises.

    With ``bare_atoms``, an atom looks like the ``str`` that it equals.
    """
    writer = _Writer(limit, bare_atoms)
    writer.write(value, 0)
    text = encodable("".join(writer.parts))
    return text if len(text) <= limit else text[: limit - 3] + "..."


class Shown:
    """``shown`` for a logger. The text is made only if the line is logged.

    >>> logger.info("got %s", Shown(message))
    """

    __slots__ = ("_limit", "_value")

    def __init__(self, value: Any, limit: int = 500) -> None:
        self._value = value
        self._limit = limit

    def __str__(self) -> str:
        return shown(self._value, self._limit)


class _Writer:
    def __init__(self, limit: int, bare_atoms: bool) -> None:
        self._bare_atoms = bare_atoms
        self.parts: list[str] = []
        self._room = limit

    def _add(self, text: str) -> None:
        self.parts.append(text)
        self._room -= len(text)

    def write(self, value: Any, depth: int) -> None:
        if self._room < 0:
            return
        if depth > MAX_DEPTH:
            self._add("...")
            return
        kind = type(value)
        enough = self._room + 1
        if kind is list:
            self._all("[", value, "]", depth)
        elif kind.__repr__ is _TUPLE_REPR:
            self._all("(", value, ",)" if len(value) == 1 else ")", depth)
        elif kind is int:
            bits = value.bit_length()
            self._add(repr(value) if bits <= MAX_BITS else f"<an integer of {bits} bits>")
        elif kind is str or kind is bytes:
            self._add(repr(value[:enough]))
        elif isinstance(value, str):
            text = str.__repr__(value[:enough])
            self._add(text if self._bare_atoms else f"{kind.__name__}({text})")
        elif isinstance(value, Mapping):
            self._map(value, depth)
        elif (plain := getattr(kind, "shown_as", kind)) is set or plain is frozenset:
            self._all("{" if plain is set else "frozenset({", value, "}" if plain is set else "})", depth)
        elif isinstance(value, Struct) and kind.__repr__ is _STRUCT_REPR:
            self._fields(kind.__name__, value, value.__struct_fields__, depth)
        elif dataclasses.is_dataclass(kind) and hasattr(kind.__repr__, "__wrapped__"):  # not one of the program's own
            self._fields(kind.__qualname__, value, [each.name for each in dataclasses.fields(kind) if each.repr], depth)
        elif kind.__module__ == "numpy" and getattr(value, "shape", None):
            self._add(f"<array of {value.dtype}, shape {value.shape}>")
        elif getattr(kind, "has_parts", False):
            self._add(kind.__name__)
            self.write(value.__reduce__()[1], depth)
        else:
            self._add(_own(value))

    def _all(self, opening: str, values: Iterable[Any], closing: str, depth: int) -> None:
        self._list(opening, values, closing, lambda one: self.write(one, depth + 1))

    def _map(self, value: Mapping[Any, Any], depth: int) -> None:
        def pair(key: Any) -> None:
            self.write(key, depth + 1)
            self._add(": ")
            self.write(value[key], depth + 1)

        self._list("{", value, "}", pair)

    def _fields(self, name: str, value: Any, fields: Iterable[str], depth: int) -> None:
        def field(named: str) -> None:
            self._add(f"{named}=")
            self.write(getattr(value, named, None), depth + 1)

        self._list(f"{name}(", fields, ")", field)

    def _list(self, opening: str, values: Iterable[Any], closing: str, write: Callable[[Any], None]) -> None:
        self._add(opening)
        for number, one in enumerate(values):
            if self._room < 0:
                return
            if number:
                self._add(", ")
            write(one)
        self._add(closing)


def _own(value: Any) -> str:
    """The ``repr`` of any other value: a pid, a float, an object of the user."""
    try:
        return repr(value)
    except Exception:  # a faulty __repr__ must not break the code that logs
        return f"<{type(value).__name__} that can't be shown>"
