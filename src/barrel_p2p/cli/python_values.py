"""Values in Python's notation: a state for people to read, and the ``repr`` of a date or a set as an argument."""

from __future__ import annotations

import ast
import datetime
import re
from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

from barrel_p2p.support.shown import printable
from barrel_p2p.term.types import Atom, BitString, ImproperList

#: Nothing else is ever called.
_CLASSES: Final[dict[str, Callable[..., Any]]] = {
    **{f"datetime.{name}": getattr(datetime, name) for name in ("date", "time", "datetime", "timedelta", "timezone")},
    **{kind.__name__: kind for kind in (Decimal, UUID, set, frozenset, Atom, BitString, ImproperList)},
    "zoneinfo.ZoneInfo": ZoneInfo,
}
_CALL: Final = re.compile(f"({'|'.join(map(re.escape, _CLASSES))})\\(")
_TOKEN: Final = re.compile(r"""'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|[][(){}:]""")


def read(text: str, at: int) -> tuple[Any, int] | None:
    """The value that begins at a position, and its end. None if it is neither a set nor an object of ``_CLASSES``.

    Raises:
        ValueError: It is one of these, but malformed.
    """
    is_call, depth = _CALL.match(text, at) is not None, 0
    if not (is_call or text.startswith("{", at)):
        return None
    for token in _TOKEN.finditer(text, at):
        if token[0] == ":" and depth == 1 and not is_call:
            return None
        depth += (token[0] in "([{") - (token[0] in ")]}")
        if depth == 0:
            try:
                return _value(ast.parse(text[at : token.end()], mode="eval").body), token.end()
            except (SyntaxError, ValueError, TypeError, ArithmeticError, LookupError, OSError, RecursionError) as error:
                if is_call:
                    raise ValueError(f"{text[at : token.end()]!r:.60} is not a value: {error}") from None
                return None
    return None


def _value(node: ast.expr) -> Any:
    match node:
        case ast.Call(function, arguments, options) if ast.unparse(function) in _CLASSES:
            named = {str(option.arg): _value(option.value) for option in options}
            return _CLASSES[ast.unparse(function)](*map(_value, arguments), **named)
        case ast.Attribute() if ast.unparse(node) == "datetime.timezone.utc":
            return datetime.UTC
        case ast.Tuple(items):
            return tuple(map(_value, items))
        case ast.List(items):
            return list(map(_value, items))
        case ast.Set(items):
            return set(map(_value, items))
        case ast.Constant() | ast.UnaryOp() | ast.Dict():
            return ast.literal_eval(node)
    raise ValueError(f"{ast.unparse(node):.40} is not allowed in it")


def as_python(value: Any, width: int = 100, indent: int = 0) -> str:
    """Write a decoded term as ``repr`` does, but over several lines if it is long. A struct looks like its object."""
    parts = _parts(value)
    if parts is None:
        return printable(repr(value))
    opening, items, closing = parts
    inner = [label + as_python(item, width, indent + 4) for label, item in items]
    if sum(len(text) + 2 for text in inner) + len(opening) + indent <= width or not inner:
        return opening + ", ".join(inner) + ("," if opening == "(" and len(inner) == 1 else "") + closing
    return opening + "\n" + "".join(f"{' ' * (indent + 4)}{text},\n" for text in inner) + " " * indent + closing


def _parts(value: Any) -> tuple[str, list[tuple[str, Any]], str] | None:
    if isinstance(value, (list, tuple)):
        opening, closing = "[]" if isinstance(value, list) else "()"
        return opening, [("", item) for item in value], closing
    if not isinstance(value, Mapping):
        return None
    if isinstance(name := value.get(Atom("__struct__")), Atom) and all(isinstance(key, Atom) for key in value):
        fields = [(f"{printable(key)}=", item) for key, item in value.items() if key != "__struct__"]
        return f"{printable(name.removeprefix('Elixir.').rpartition(':')[2])}(", fields, ")"
    return "{", [(f"{printable(repr(key))}: ", item) for key, item in value.items()], "}"
