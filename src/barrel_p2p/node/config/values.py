"""Reads the value of an option. Arguments of ``Node``, the TOML file, variables and flags all pass through here.

Each reader takes a text as people write it, or a value that has its type already. It raises ValueError, with the cause
if the type alone doesn't explain it.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from barrel_p2p.disk.text import BOM
from barrel_p2p.options import Address, Options, shown_value

NONE: Final = "none"  # the word for None in a text
_WORDS: Final = {
    "true": True, "yes": True, "on": True, "1": True, "false": False, "no": False, "off": False, "0": False,
}  # fmt: skip
_NO_PATH: Final = frozenset({"false", "off", "no", "null", "nil"})  # other programs' words for none
_SEPARATORS: Final = re.compile(r"[\s,;]+")
_VARIABLE: Final = re.compile(r"\$[{(]\w+[})]|(^|/)\$[A-Za-z_]")
_ADDRESS: Final = re.compile(r"(?:\[([^\s\[\]]+)\]|([^\s\[\]/@=]+)):([0-9]{1,5})")


def bare(text: str) -> str:
    """A text without the white space and the quotes around it. Docker's ``--env-file`` keeps both."""
    text = text.lstrip(BOM).strip()
    return text[1:-1].strip() if len(text) > 1 and text[0] == text[-1] and text[0] in "'\"" else text


def is_none(value: object) -> bool:
    """Whether a value stands for None. A directory called ``None`` may hold data, so its name stays a path."""
    if not isinstance(value, str):
        return value is None
    return value == NONE or (bare(value).lower() == NONE and not os.path.isdir(value))


def boolean(value: object) -> bool:
    word = bare(str(value)).lower()
    if word not in _WORDS:
        raise ValueError
    return _WORDS[word]


def number(value: object) -> int:
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    try:
        return int(text(value))
    except ValueError:
        raise ValueError from None  # its text would quote the value


def choice(words: Sequence[str], value: object) -> str:
    word = text(value).lower().replace("-", "_")
    if word not in words:
        raise ValueError
    return word


def text(value: object) -> str:
    return exact_text(bare(value) if isinstance(value, str) else value)


def exact_text(value: object) -> str:
    if not isinstance(value, str):
        raise ValueError
    if not value:
        raise ValueError("must not be empty")
    return value


def path(value: object) -> Path:
    """``~`` is the home directory. A directory with the literal text as its name may hold data, so it is an error."""
    literal = os.fspath(value) if isinstance(value, os.PathLike) else exact_text(value)
    written = text(value) if isinstance(value, str) else literal
    meant = os.path.expanduser(written)
    if meant != literal and os.path.isdir(literal):
        raise ValueError(
            f"means {meant}, but a directory with the literal name {literal!r} exists, and may hold data. "
            f"Stop its node, and move that directory to {meant}"
        )
    if "\0" in meant:
        raise ValueError("contains a zero byte, which no path may have")
    if meant.startswith("~") and not os.path.lexists(meant):
        raise ValueError("begins with ~, but that user has no home directory: write the whole path")
    if isinstance(value, str) and not os.path.lexists(meant):
        if _VARIABLE.search(meant):
            raise ValueError("contains a variable, which only a shell would replace: write the whole path, or use ~")
        if meant.lower() in _NO_PATH:
            raise ValueError(f"would be a path called {meant}: write {NONE} for no path, or ./{meant} if you mean it")
        if "://" in meant:
            raise ValueError("must be a path, not a URL")
    result = Path(meant)
    return result.absolute() if str(result).startswith("~") else result  # Path drops the ./ of ./~


def texts(value: object) -> tuple[str, ...]:
    """Commas, semicolons and white space separate the entries. No node name or address contains any of them."""
    parts = [value] if isinstance(value, str) else value
    if not isinstance(parts, Sequence) or isinstance(parts, bytes) or not all(isinstance(p, str) for p in parts):
        raise ValueError
    entries = (bare(entry) for part in parts for entry in _SEPARATORS.split(_without_brackets(part)))
    return tuple(filter(None, entries))


def _without_brackets(part: str) -> str:
    """A list may have the form of TOML or JSON in a variable too."""
    inner = bare(part)
    if inner.startswith("[") and inner.endswith("]"):
        return inner[1:-1]
    return part.lstrip(BOM) if "'" in inner or '"' in inner else inner


def addresses(value: object) -> dict[str, Address]:
    if isinstance(value, Mapping):
        pairs = list(value.items())
    else:
        parts: Any = value if isinstance(value, (list, tuple)) else [value]
        entries = texts([re.sub(r"\s*=\s*", "=", exact_text(part)) for part in parts if part != ""])
        pairs = [entry.partition("=")[::2] for entry in entries]
    return dict(_peer(node, address) for node, address in pairs)


def _peer(node: object, address: object) -> tuple[str, Address]:
    name = text(node)
    if "@" not in name:  # so the address may be anything, and is not shown
        if name.lower().replace("-", "_") in Options.__dataclass_fields__:
            raise ValueError(f"has the entry {name}, which is an option: in a file, move its line above [peers]")
        raise ValueError(f"has the entry {shown_value(name)}, which is no node name. Options belong above [peers]")
    match address:
        case (str(host), port):
            return name, (host, number(port))
        case str() if found := _ADDRESS.fullmatch(bare(address)):
            return name, (found[1] or found[2], int(found[3]))
    example = "bob@10.0.0.2=10.0.0.2:9100"
    raise ValueError(f"needs host:port for {shown_value(name)}, as in {example}, not {shown_value(address)}")
