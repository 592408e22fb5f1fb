"""Writes terms and formats as Erlang does: ``~w``, ``~p`` and the other directives of ``io_lib:format``.

The input may come from another node, because ``io:format`` sends the format and its arguments, not the text. So nothing
here runs foreign code. Both the length of a text and the work for it (``Work``) have a limit, because a format can ask
for a million characters and show none. A text that is cut ends in ``...``.

Differences from OTP:

- ``~p`` never breaks lines, like ``~0p``.
- ``~tp`` regards all of Unicode as printable, like ``erl +pc unicode``.
- Pids and references show the name of their node.
- ``~P`` and ``~W`` cut only by depth.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from decimal import Context, Decimal
from math import isfinite
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.errors import EncodeError
from barrel_p2p.support.shown import shown
from barrel_p2p.term.texts import text_if_valid
from barrel_p2p.term.types import Atom, BitString, Export, Fun, ImproperList, NativeRecord, Pid, Port, Reference
from barrel_p2p.term.values import outgoing

MAX_DEPTH: Final = 200  # levels that are written; each takes a frame of Python's stack
MAX_TEXT: Final = 1 << 20  # characters of one text, far more than people read
MAX_WORK: Final = 2 * MAX_TEXT  # for one message: 0.1 to 0.2 s
PART: Final = 16  # the work for a part of a term or of a format, beside its characters: one takes about a microsecond

_PLAIN_ATOM = re.compile(r"[a-zß-öø-ÿ][A-Za-z0-9_@À-ÖØ-öø-ÿ]*")
_RESERVED = re.compile(
    "after|and|andalso|band|begin|bnot|bor|bsl|bsr|bxor|case|catch|cond|div|end|fun|if|let|not|of|or|orelse|receive|"
    "rem|try|when|xor"
)
_ESCAPES = {8: "\\b", 9: "\\t", 10: "\\n", 11: "\\v", 12: "\\f", 13: "\\r", 27: "\\e", 92: "\\\\", 127: "\\d"}
_NAMES: dict[Any, str] = {None: "undefined", True: "true", False: "false"}
_EXACT = Context(17, Emin=-999, Emax=999)  # for the digits of any float, whatever the program's own context is
_DIRECTIVE = re.compile(r"~(-?\d+|\*)?(?:\.(-?\d+|\*)?(?:\.(\*|.))?)?([tlkK]*)(.)", re.DOTALL)


class _Full(Exception):
    """The text has reached its limit, or the work."""


class Work(Struct):
    """Bounds the work for all texts of one message: the characters that are made, shown or not, and the parts."""

    left: int = MAX_WORK

    def spend(self, characters: int) -> None:
        self.left -= PART + characters
        if self.left < 0:
            raise _Full


class _Text:
    """A text under construction, with a limit."""

    __slots__ = ("left", "parts", "work")

    def __init__(self, limit: int, work: Work | None) -> None:
        self.left = limit
        self.parts: list[str] = []
        self.work = Work() if work is None else work

    def add(self, text: str) -> None:
        try:
            self.show(text)
        finally:
            self.work.spend(len(text))

    def show(self, text: str) -> None:
        """Add a text whose work is spent."""
        if len(text) > self.left:
            self.parts.append(text[: self.left])
            self.left = 0
            raise _Full
        self.left -= len(text)
        self.parts.append(text)

    def cut(self) -> str:
        text = "".join(self.parts)
        return text if text.endswith("...") else text + "..."


def write(
    term: Any,
    *,
    strings: bool = False,
    unicode: bool = False,
    limit: int = MAX_TEXT,
    depth: int = -1,
    work: Work | None = None,
) -> str:
    """A term as text, as ``~w`` writes it.

    >>> write((Atom("ok"), [1, 2]))
    '{ok,[1,2]}'

    Args:
        strings: write lists of printable characters as strings, like ``~p``.
        unicode: write characters above Latin-1 as they are, like ``~tw`` and ``~tp``.
        limit: the number of characters before the text is cut.
        depth: the number of levels to show, like ``~W`` and ``~P``. -1 shows all.
        work: what may still be done for the message that the term came in.
    """
    text = _Text(limit, work)
    try:
        _write(text, term, strings, unicode, depth if 0 <= depth < MAX_DEPTH else MAX_DEPTH)
    except _Full:
        return text.cut()
    return "".join(text.parts)


def format(form: Any, args: Sequence[Any], *, limit: int = MAX_TEXT, work: Work | None = None) -> str:
    """Format arguments by an Erlang format string.

    >>> format("~p of ~s~n", [3, "apples"])
    '3 of apples\\n'

    Raises:
        ValueError: the format has an unknown directive, or the arguments don't fit (``badarg`` in Erlang).
    """
    text = _Text(limit, work)
    source = form if isinstance(form, str) else chars(form, limit=limit, work=text.work)
    left = list(reversed(args))
    position = 0
    try:
        while (tilde := source.find("~", position)) >= 0:
            text.add(source[position:tilde])
            match = _DIRECTIVE.match(source, tilde)
            if match is None:
                raise ValueError("a format must not end within a directive")
            text.show(_directive(match, left, text.left, text.work))
            position = match.end()
        text.add(source[position:])
    except _Full:
        return text.cut()
    except IndexError:
        raise ValueError("the format asks for more arguments than there are") from None
    except (TypeError, OverflowError) as error:
        raise ValueError(f"an argument does not fit its directive: {error}") from None
    if left:
        raise ValueError(f"{len(left)} arguments are left over")
    return "".join(text.parts)


def chars(data: Any, *, latin1: bool = False, limit: int = MAX_TEXT, work: Work | None = None) -> str:
    """The text of Erlang's chardata, which is a binary, or a nested list of characters and binaries.

    Raises:
        ValueError: ``data`` isn't chardata.
    """
    text = _Text(limit, work)
    todo = [data]
    try:
        while todo:
            item = todo.pop()
            text.work.spend(0)
            if isinstance(item, list):
                head = item[: text.left + 1]  # the rest won't be shown, so it must cost nothing
                if _all_chars(head):
                    text.add("".join(map(chr, head)))
                else:
                    todo += reversed(item[: text.work.left // PART + 2])  # the work ends before the rest
            elif isinstance(item, ImproperList):
                todo.append(item.tail)
                todo += reversed(item.elements[: text.work.left // PART + 2])
            elif isinstance(item, bytes):
                text.add(item[: 4 * text.left + 4].decode("latin-1" if latin1 else "utf-8", "replace"))
            elif type(item) is int and _is_char(item):
                text.add(chr(item))
            elif isinstance(item, str) and not isinstance(item, Atom):
                text.add(item)
            else:
                raise ValueError(f"{shown(item, 100)} is not text")
    except _Full:
        return text.cut()
    return "".join(text.parts)


# --- terms ------------------------------------------------------------------------------------------------------------


def _write(text: _Text, term: Any, strings: bool, unicode: bool, depth: int) -> None:
    """Write one level of a term. It calls itself for the items, so each level takes one frame of the stack."""
    if depth <= 0:
        text.add("...")
    elif term is None or isinstance(term, bool):
        text.add(_NAMES[term])
    elif isinstance(term, Atom):
        text.add(_atom(term, unicode))
    elif isinstance(term, int):
        text.add(str(term) if term.bit_length() < 10_000 else f"16#{term:X}")  # str() is too slow for a long number
    elif isinstance(term, float):
        text.add(_float(term))
    elif isinstance(term, str):
        _write_binary(text, term.encode("utf-8", "replace"), strings, unicode)
    elif isinstance(term, (bytes, bytearray)):
        _write_binary(text, bytes(term[: text.left + 1]), strings, unicode)
    elif isinstance(term, BitString):
        text.add("<<" + "".join(f"{byte}," for byte in term.data[: text.left][:-1]))
        text.add(f"{term.data[-1] >> (8 - term.bits)}:{term.bits}>>")
    elif isinstance(term, (tuple, list, ImproperList)):
        if strings and isinstance(term, list) and term and _is_text(term[: text.left + 1], unicode):
            text.add(_quote(term[: text.left + 1], '"', unicode))
            return
        items: Any = term.elements if isinstance(term, ImproperList) else term
        opening, closing = "{}" if isinstance(term, tuple) else "[]"
        text.add(opening)
        for at, item in enumerate(items):
            text.add("," if at else "")
            _write(text, item, strings, unicode, depth - 1)
        if isinstance(term, ImproperList):
            text.add("|")
            _write(text, term.tail, strings, unicode, depth - 1)
        text.add(closing)
    elif isinstance(term, Mapping):
        text.add("#{")
        for at, (key, value) in enumerate(term.items()):
            text.add("," if at else "")
            _write(text, key, strings, unicode, depth - 1)
            text.add(" => ")
            _write(text, value, strings, unicode, depth - 1)
        text.add("}")
    elif isinstance(term, NativeRecord):
        text.add(f"#{_atom(term.module, unicode)}:{_atom(term.name, unicode)}{{")
        for at, (name, value) in enumerate(zip(term.names, term.values, strict=True)):
            text.add(f"{',' if at else ''}{_atom(name, unicode)} = ")
            _write(text, value, strings, unicode, depth - 1)
        text.add("}")
    elif isinstance(term, Export):
        text.add(f"fun {_atom(term.module, unicode)}:{_atom(term.function, unicode)}/{term.arity}")
    elif isinstance(term, (Pid, Reference, Port, Fun)):
        text.add(repr(term))
    else:
        try:
            struct = outgoing(term, exact=False)  # of a date, a set, or another value of Python
        except EncodeError:
            text.add(shown(term, 1000))
        else:
            _write(text, struct, strings, unicode, depth - 1)


def _write_binary(text: _Text, data: bytes, strings: bool, unicode: bool) -> None:
    if strings and data:
        if unicode and isinstance(decoded := text_if_valid(data), str) and _is_text(map(ord, decoded), True):
            suffix = "" if decoded.isascii() else "/utf8"
            text.add("<<" + _quote(map(ord, decoded), '"', True) + suffix + ">>")
            return
        if _is_text(data, False):
            text.add("<<" + _quote(data, '"', unicode) + ">>")
            return
    text.add("<<" + ",".join(map(str, data[: text.left // 2 + 1])) + ">>")


def _atom(name: str, unicode: bool) -> str:
    if _PLAIN_ATOM.fullmatch(name) and not _RESERVED.fullmatch(name):
        return name
    return _quote(map(ord, name), "'", unicode)


def _quote(codes: Any, mark: str, unicode: bool) -> str:
    text = "".join(map(chr, codes))
    if text.isprintable() and mark not in text and "\\" not in text and (unicode or text.isascii()):
        return mark + text + mark
    out = [mark]
    for code in map(ord, text):
        if code in _ESCAPES:
            out.append(_ESCAPES[code])
        elif code == ord(mark):
            out.append("\\" + mark)
        elif code < 32 or 128 <= code < 160:
            out.append(f"\\{code:03o}")
        elif code > 255 and not unicode:
            out.append(f"\\x{{{code:X}}}")
        else:
            out.append(chr(code))
    out.append(mark)
    return "".join(out)


def _float(value: float) -> str:
    """The shortest text that reads back as ``value``, plain or scientific."""
    if not isfinite(value):  # Erlang has no such float
        return repr(value)
    number = Decimal(repr(value)).normalize(_EXACT)
    mantissa, _, power = f"{number:e}".partition("e")
    plain, scientific = _with_point(f"{number:f}"), f"{_with_point(mantissa)}e{int(power)}"
    return plain if len(plain) <= len(scientific) and abs(value) < 2**53 else scientific


def _with_point(digits: str) -> str:
    return digits if "." in digits else f"{digits}.0"


def _is_printable(code: int, unicode: bool) -> bool:
    if code < 256:
        return 32 <= code < 127 or code >= 160 or 8 <= code <= 13 or code == 27
    return unicode and (code < 0xD800 or 0xDFFF < code < 0xFFFE or 0xFFFF < code <= 0x10FFFF)


def _is_text(items: Any, unicode: bool) -> bool:
    return all(type(code) is int and code >= 0 and _is_printable(code, unicode) for code in items)


def _is_char(code: int) -> bool:
    return 0 <= code < 0xD800 or 0xDFFF < code <= 0x10FFFF


def _all_chars(items: list[Any]) -> bool:
    if set(map(type, items)) != {int}:
        return not items
    return (min(items) >= 0 and max(items) < 0xD800) or all(map(_is_char, items))


# --- directives -------------------------------------------------------------------------------------------------------


def _directive(match: re.Match[str], args: list[Any], room: int, work: Work) -> str:
    """The text of one directive. It removes its arguments from the end of ``args``.

    A text that is made can be longer than the one that is shown, so its work is spent here.
    """
    width = _number(match[1], args)
    precision = _number(match[2], args)
    pad = " " if match[3] is None else chr(args.pop()) if match[3] == "*" else match[3]
    modifiers, what = match[4], match[5]
    unicode = "t" in modifiers
    left_aligned = width is not None and width < 0
    field = None if width is None else min(abs(width), room + 1)
    if precision is not None:
        precision = min(precision, room + 1)
    work.spend((field or 0) + max(precision or 0, 0))
    if what == "~":
        return "~"
    if what == "n":
        return "\n" * (1 if field is None else field)
    term = args.pop()
    if what == "i":
        return ""
    if what == "c":
        code = term if unicode else term & 255
        if not _is_char(code):
            raise ValueError(f"{code} is not a character")
        text = chr(code) * (precision if precision is not None else field or 1)
        return _pad(text, field, pad, left_aligned)
    if what == "s":
        if term is None or isinstance(term, bool):
            text = _NAMES[term]
        else:
            text = str(term) if isinstance(term, Atom) else chars(term, latin1=not unicode, limit=room + 1, work=work)
        if not unicode and any(code > "\xff" for code in text):
            raise ValueError("~s takes Latin-1 only, ~ts any text")
        if precision is not None:
            text = _pad(text[:precision], precision, pad, left_aligned)
        return _pad(text[:field], field, pad, left_aligned)
    if what in "wpWP":
        depth = args.pop() if what in "WP" else -1
        text = write(term, strings=what in "pP", unicode=unicode, limit=room + 1, depth=depth, work=work)
        if what in "pP":
            return text
        return _pad(_pad(text, precision, pad, False), field, pad, left_aligned)
    text = _numeric(what, term, precision, args)
    work.spend(4 * len(text))  # a digit in an unusual base takes longer than a character
    return _pad(text, field, pad, left_aligned)


def _numeric(what: str, term: Any, precision: int | None, args: list[Any]) -> str:
    if what in "feg":
        value = float(term)
        digits = min(6 if precision is None else precision, 250)
        if what == "f":
            return f"{value:.{digits}f}"
        if what == "e":
            mantissa, exponent = f"{value:.{max(digits - 1, 1)}e}".split("e")
            return f"{mantissa}e{int(exponent):+d}"
        if not 0.1 <= abs(value) < 10_000:
            return _numeric("e", value, precision, args)
        places = sum(abs(value) >= power for power in (1, 10, 100, 1000))  # digits before the point count
        return f"{value:.{max(digits - places, 1)}f}"
    if what in "bBxX+#":
        if type(term) is not int:
            raise ValueError(f"~{what} takes an integer, not {shown(term, 100)}")
        base = 10 if precision is None else precision
        prefix = f"{base}#" if what in "+#" else ""
        if what in "xX":
            given = args.pop()
            prefix = str(given) if isinstance(given, Atom) else chars(given)
        digits_ = _in_base(abs(term), base)
        sign = "-" if term < 0 else ""
        return sign + prefix + (digits_ if what in "BX#" else digits_.lower())
    raise ValueError(f"there is no directive ~{what}")


def _in_base(number: int, base: int) -> str:
    if not 2 <= base <= 36:
        raise ValueError(f"no base {base}, only 2 to 36")
    if number.bit_length() > 10_000:
        raise ValueError("the number is too long to be written")
    digits: list[str] = []
    while number or not digits:
        number, rest = divmod(number, base**10)  # ten digits at a time, because a long division is slow
        for _ in range(10):
            rest, digit = divmod(rest, base)
            digits.append("0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ"[digit])
    return "".join(reversed(digits)).lstrip("0") or "0"


def _number(text: str | None, args: list[Any]) -> int | None:
    if text is None:
        return None
    number = args.pop() if text == "*" else int(text[:9])
    if type(number) is not int:
        raise ValueError(f"{shown(number, 100)} is not a width")
    return number


def _pad(text: str, field: int | None, pad: str, left_aligned: bool) -> str:
    """Pad a text to the width of its field. A text that is too long becomes stars, as in OTP."""
    if field is None:
        return text
    if len(text) > field:
        return "*" * field
    return text.ljust(field, pad) if left_aligned else text.rjust(field, pad)
