"""Reads the text files that people write: a configuration, or a secret. No error quotes their content."""

from __future__ import annotations

import json
import re
import tomllib
import unicodedata
from io import BytesIO, TextIOWrapper
from pathlib import Path
from typing import Any, BinaryIO, Final

from barrel_p2p.disk.files import read_regular, require_private
from barrel_p2p.errors import ConfigError

BOM: Final = "\ufeff"
MAX_SECRET_FILE: Final = 4096  # bytes; several times the longest secret in the widest encoding
MAX_TEXT_FILE: Final = 1 << 20  # bytes; enough for the addresses or the keys of 4,096 nodes with long names
MAX_KEY_PARTS: Final = 16  # of a name in TOML. The memory of its parser grows with the square of their number.
_KEY_PART: Final = r"""[ \t]*+(?:[\w-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')[ \t]*+"""
_LONG_KEY: Final = re.compile(rf"(?:\.{_KEY_PART}){{{MAX_KEY_PARTS}}}[.=\]]")


def read_text(file: BinaryIO, path: Path) -> str:
    """Read a whole file, which may be a pipe without an end. Raises OSError or ConfigError."""
    data = file.read(MAX_TEXT_FILE + 1)
    if len(data) > MAX_TEXT_FILE:
        raise ConfigError(f"{path}: has more than {MAX_TEXT_FILE >> 20} MiB, which is the limit. Is it the right file?")
    return decode_text(data, path)


def decode_text(data: bytes, path: Path) -> str:
    """Decode UTF-8, UTF-16 or UTF-32, with or without a mark. Line ends become ``\\n``. Raises ConfigError."""
    try:
        return TextIOWrapper(BytesIO(data), json.detect_encoding(data)).read().lstrip(BOM)
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise ConfigError(f"{path}: line {line} is not {error.encoding.upper()} text: save the file as UTF-8") from None


def read_secret(path: Path, what: str, *, is_path: bool = False) -> str:
    """Return the text of a private file, without empty lines before it and white space behind it.

    Args:
        is_path: ``path`` can't be the secret itself, so any error may show it.

    Raises:
        ConfigError: The file is missing, empty or not private, or it has other characters than ASCII.
    """
    try:
        require_private(path, what)
        data = read_regular(path, MAX_SECRET_FILE + 1)
    except OSError as error:
        if is_path or _is_surely_a_path(path):
            raise ConfigError(f"can't read the {what} from {path}: {error.strerror}") from None
        raise ConfigError(
            f"can't read the {what} from its file: {error.strerror}. Give the path of a file, not the {what} itself"
        ) from None
    if len(data) > MAX_SECRET_FILE:
        raise ConfigError(f"{path} is too large: it must contain only the {what}")
    text = "\n".join(line for line in decode_text(data, path).rstrip().split("\n") if line.strip())
    if not text:
        raise ConfigError(f"{path} is empty: `barrel cookie FILE` makes a file with a {what}")
    if (found := _lookalike_in(text)) or not text.isascii():
        raise ConfigError(f"{path} must contain only printable ASCII, but has {found or 'another character'}")
    return text


def _lookalike_in(text: str) -> str | None:
    """No error shows a secret, so name a character that is invisible, or looks like a space, quote or hyphen."""
    for character in text:
        if character not in " -\t\n" and unicodedata.category(character) in ("Cc", "Cf", "Zs", "Pi", "Pf", "Pd"):
            name = "byte order mark" if character == BOM else unicodedata.name(character, "control character")
            return f"the character U+{ord(character):04X} ({name.lower()})"
    return None


def _is_surely_a_path(path: Path) -> bool:
    """People give the secret itself in place of its file, and errors go to logs."""
    top = path.parts[: 2 if path.is_absolute() else 1]
    try:
        return Path(*top).exists() or (path.suffix[1:].isalpha() and path.suffix.islower())
    except OSError:
        return False


def read_toml(path: Path) -> dict[str, Any]:
    """Read a TOML file that a person has written. A ConfigError says what to correct."""
    try:
        with path.open("rb") as file:
            text = read_text(file, path)
        if _LONG_KEY.search(text):
            raise ConfigError(f"{path}: has a name with more than {MAX_KEY_PARTS} parts: put it in quotes")
        return tomllib.loads(text)
    except OSError as error:
        raise ConfigError(f"{path}: can't be read: {error.strerror or error}") from None
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f"{path}: is no TOML: {error}{_advice(str(error), text)}") from None
    except RecursionError:
        raise ConfigError(f"{path}: has brackets that are nested too deeply") from None
    except ValueError:  # Python's limit for the conversion of integers
        raise ConfigError(f"{path}: has a number with too many digits") from None


def _advice(error: str, text: str) -> str:
    """Explain the line at which the parser stopped. It may contain a secret, so it is not quoted."""
    lines = text.rstrip().split("\n")
    number = re.search(r"at line (\d+)", error)
    line = lines[min(int(number[1]), len(lines)) - 1 if number else -1]
    if "\\" in line:
        return "; a text with a backslash needs 'single quotes'"
    if error.startswith("Cannot"):
        return "; a name may be there only once"
    return '; write name = "text", name = 1 or name = true, put node names in quotes, and begin a comment with #'
