"""Values on the command line: JSON, with short forms for Erlang's other types. Printed values can be passed in again.

============================  ==================================================
``1``, ``2.5``, ``"text"``     as in JSON; ``null`` is ``None``, which is ``undefined`` in Erlang
``[1, 2]``, ``{"a": 1}``       a list, a map; a key of a map can have any type
``:ok``, ``:"two words"``      an atom
``(1, :ok)``                   a tuple
``b"raw"``                     a binary; ``\\xff`` in it stands for one byte
============================  ==================================================

Dates, sets and decimals are printed and read in Python's notation.
Pids, references and functions are printed as Erlang prints them. They can't be passed in.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from datetime import date, time
from decimal import Decimal
from typing import Any
from uuid import UUID

from barrel_p2p import Atom
from barrel_p2p.cli import python_values
from barrel_p2p.cli.exits import Usage

MAX_DEPTH = 100  # levels of brackets; far more than anybody types and far fewer than Python's recursion

_ATOM = re.compile(r":([a-zA-Z_][\w@.]*[?!]?)")
_NUMBER = re.compile(r"-?\d+(\.\d+)?([eE][+-]?\d+)?")
_STRING = re.compile(r'"(?:[^"\\]|\\.)*"', re.DOTALL)
_SPACE = re.compile(r"\s*")
_WORD = re.compile(r"(null|true|false)(?![^\W_])")
_PYTHON_WORDS = {"True": "true", "False": "false", "None": "null"}
_BYTE_ESCAPE = re.compile(r'\\x([0-9a-fA-F]{2})|\\([nrt0"\\])|(\\.{,3})|[^\\]+', re.DOTALL)
_BYTE_ESCAPES = {"n": b"\n", "r": b"\r", "t": b"\t", "0": b"\0", '"': b'"', "\\": b"\\"}


def parse(text: str) -> Any:
    """Read one value. The text of a ValueError says what is wrong and where."""
    reader = _Reader(text)
    value = reader.value(0)
    if rest := text[reader.at :].lstrip():
        raise ValueError(f"{rest!r:.40} follows after the end of the value")
    return value


def argument(text: str, place: str) -> Any:
    """Parse a word of the command line. The ``Usage`` for a bad one begins with ``place``."""
    try:
        return parse(text)
    except ValueError as error:
        raise Usage(f"{place}: {error}{_hint(text)}") from None


def _hint(text: str) -> str:
    if text in _PYTHON_WORDS:  # As a string, ``False`` would be true.
        return f"; for Python's {text} write {_PYTHON_WORDS[text]}"
    return f"""; for the string {text} write '"{text}"'""" if text.isprintable() and text[:1].isalpha() else ""


def show(value: Any, width: int = 100, indent: int = 0) -> str:
    """Write ``value`` on one line if it fits in ``width`` characters, otherwise over several."""
    flat = _flat(value)
    if len(flat) + indent <= width or not isinstance(value, (list, tuple, Mapping)) or not value:
        return flat
    if isinstance(value, Mapping):
        opening, closing = "{", "}"
        parts = []
        for key, item in value.items():
            label = f"{_flat(key)}: "
            parts.append(label + show(item, width, indent + 2 + len(label)))
    else:
        opening, closing = "()" if isinstance(value, tuple) else "[]"
        parts = [show(item, width, indent + 2) for item in value]
    inner = " " * (indent + 2)
    comma = "," if isinstance(value, tuple) and len(value) == 1 else ""
    return f"{opening}\n{inner}" + f",\n{inner}".join(parts) + f"{comma}\n{' ' * indent}{closing}"


def as_json(value: Any) -> str:
    """Write ``value`` as strict JSON. Tuples and sets become lists. Keys and types that JSON lacks become strings."""
    return _dumped(_plain(value))


# --- writing ----------------------------------------------------------------------------------------------------------


def _flat(value: Any) -> str:
    match value:
        case Atom():
            return f":{value}" if _ATOM.fullmatch(f":{value}") else ":" + _dumped(value)
        case None | bool() | int() | float() | str():
            return _dumped(value)
        case bytes():
            return 'b"' + "".join(map(_byte, value)) + '"'
        case list():
            return "[" + ", ".join(map(_flat, value)) + "]"
        case tuple():
            return "(" + ", ".join(map(_flat, value)) + ("," if len(value) == 1 else "") + ")"
        case Mapping():
            return "{" + ", ".join(f"{_flat(key)}: {_flat(item)}" for key, item in value.items()) + "}"
    return repr(value)


def _dumped(value: Any) -> str:
    """JSON without characters that control a terminal. ``json`` itself escapes only those of ASCII."""
    text = json.dumps(value, ensure_ascii=False)
    return text if text.isprintable() else "".join(c if c.isprintable() else json.dumps(c)[1:-1] for c in text)


def _byte(byte: int) -> str:
    char = chr(byte)
    if char in '"\\':
        return "\\" + char
    return char if 32 <= byte < 127 else f"\\x{byte:02x}"


def _plain(value: Any) -> Any:
    match value:
        case Atom() | Decimal() | UUID():
            return str(value)
        case None | bool() | int() | float() | str():
            return value
        case bytes():
            return value.decode("utf-8", "backslashreplace")
        case list() | tuple() | set() | frozenset():
            return [_plain(item) for item in value]
        case Mapping():
            return {_key(key): _plain(item) for key, item in value.items()}
        case date() | time():
            return value.isoformat()
    return repr(value)


def _key(key: Any) -> str:
    plain = _plain(key)
    return plain if isinstance(plain, str) else _flat(key)


# --- reading ----------------------------------------------------------------------------------------------------------


class _Reader:
    """Reads a text from left to right. ``at`` is the first character that has not been read."""

    def __init__(self, text: str) -> None:
        self._text = text
        self.at = 0

    def value(self, depth: int) -> Any:
        if depth > MAX_DEPTH:
            raise ValueError(f"more than {MAX_DEPTH} levels of brackets")
        self._match(_SPACE)
        if (found := python_values.read(self._text, self.at)) is not None:
            value, self.at = found
            return value
        if self._take("["):
            return [self.value(depth + 1) for _ in self._items("]")]
        if self._take("("):
            return tuple(self.value(depth + 1) for _ in self._items(")"))
        if self._take("{"):
            return dict(self._pair(depth + 1) for _ in self._items("}"))
        rest = self._text[self.at :]
        if rest.startswith('"'):
            return self._string()
        if rest.startswith(":"):
            return self._atom()
        if rest.startswith('b"'):
            self.at += 1
            return b"".join(map(_unescaped, _BYTE_ESCAPE.finditer(self._quoted("binary")[1:-1])))
        if word := self._match(_WORD):
            return json.loads(word[0])
        if number := self._match(_NUMBER):
            return float(number[0]) if number[1] or number[2] else int(number[0])
        if not rest:
            raise ValueError("the value ends too early")
        raise ValueError(f'no value begins with {rest!r:.40}; a string needs quotes ("..."), an atom a colon')

    def _items(self, closing: str) -> Iterator[None]:
        """Yield whenever the caller has to read an item. This reads the commas and the closing bracket."""
        while not self._take(closing):
            yield
            if not self._take(",") and not self._text.startswith(closing, self.at):
                found = f"not {self._text[self.at]!r}" if self.at < len(self._text) else "but the value ends"
                raise ValueError(f"',' or {closing!r} is expected at character {self.at + 1}, {found}")

    def _pair(self, depth: int) -> tuple[Any, Any]:
        key = self.value(depth)
        if not self._take(":"):
            raise ValueError(f"':' is missing after the key {_flat(key)}")
        value = self.value(depth)
        try:
            hash(key)
        except TypeError:
            raise ValueError(f"{_flat(key)} can't be a key, because it is or contains a list or a map") from None
        return key, value

    def _string(self) -> str:
        quoted = self._quoted("string")
        try:
            return str(json.loads(quoted, strict=False))
        except json.JSONDecodeError as error:
            raise ValueError(f"{quoted!r:.40} is not a JSON string: {error.msg}") from None

    def _atom(self) -> Atom:
        if self._text.startswith(':"', self.at):
            self.at += 1
            name = self._string()
        elif match := self._match(_ATOM):
            name = match[1]
        else:
            raise ValueError(f'{self._text[self.at :][:20]!r} is not an atom: write :name or :"any text"')
        if len(name) > 255:
            raise ValueError("an atom has at most 255 characters")
        return Atom(name)

    def _quoted(self, what: str) -> str:
        if match := self._match(_STRING):
            return match[0]
        raise ValueError(f"the {what} that begins with {self._text[self.at :][:20]!r} has no closing quote")

    def _take(self, sign: str) -> bool:
        """Skip white space, and then ``sign`` if it follows."""
        self._match(_SPACE)
        follows = self._text.startswith(sign, self.at)
        self.at += follows
        return follows

    def _match(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        if match := pattern.match(self._text, self.at):
            self.at = match.end()
        return match


def _unescaped(piece: re.Match[str]) -> bytes:
    digits, letter, wrong = piece.groups()
    if wrong:
        raise ValueError(f"{wrong!r} is not an escape in a binary; use \\xff, \\n, \\r, \\t or \\0")
    return bytes.fromhex(digits) if digits else _BYTE_ESCAPES[letter] if letter else piece[0].encode()
