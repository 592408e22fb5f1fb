"""Erlang maps that no ``dict`` can hold.

Erlang compares keys exactly. ``1``, ``1.0`` and ``true`` are three keys, and an atom never equals a binary. Lists and
maps may be keys, too. A ``dict`` would merge the first three, and can't hash a list. A map that doesn't fit into a
``dict`` is decoded as a ``TermMap``.

So is a map whose keys were chosen to make a ``dict`` slow. Python's hashes of numbers aren't secret, and numbers whose
hashes collide take quadratic time. A ``TermMap`` hashes the encoding of each key, which needs a secret.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from importlib import import_module
from typing import Any


def _load_codec_for(key: Any) -> bytes:
    """A program may make a map before anything has imported the codec."""
    import_module("barrel_p2p.term.codec")
    return exact_key(key)


#: The bytes of a term, equal for two values exactly if Erlang sees the same term. A ``str`` and its bytes differ.
#: ``term.codec`` puts the real function here, because the codec needs this module.
exact_key: Callable[[Any], bytes] = _load_codec_for
#: Like ``exact_key``, under ``none_atom="nil"``, where ``None`` and the atom ``undefined`` are two terms.
exact_key_with_nil: Callable[[Any], bytes] = bytes


class TermMap(Mapping[Any, Any]):
    """An immutable Erlang map with exact keys.

    >>> m = TermMap([(1, "int"), (1.0, "float"), ([1], "list")])
    >>> m[1.0]
    'float'

    Args:
        pairs: the ``(key, value)`` pairs, or a mapping.

    Raises:
        ValueError: two keys are the same Erlang term, or a key is none.
    """

    __slots__ = ("_entries", "_exact_key")

    def __init__(self, pairs: Iterable[tuple[Any, Any]] | Mapping[Any, Any] = ()) -> None:
        self._entries: dict[bytes, tuple[Any, Any]] = {}
        self._exact_key = exact_key
        self._add(pairs.items() if isinstance(pairs, Mapping) else pairs)

    def _add(self, pairs: Iterable[tuple[Any, Any]]) -> None:
        """The codec fills a new map in parts, so that other threads can run in between."""
        for key, value in pairs:
            try:
                exact = self._exact_key(key)
            except ValueError:  # the key may itself be a map or a set with both None and undefined
                exact = exact_key_with_nil(key)
                self._read_none_as_nil()
            if exact not in self._entries:
                self._entries[exact] = (key, value)
                continue
            other, _ = self._entries[exact]
            if exact_key_with_nil(key) == exact_key_with_nil(other):
                raise ValueError(f"duplicate key {key!r:.80}")
            self._read_none_as_nil()
            self._add([(key, value)])

    def _read_none_as_nil(self) -> None:
        """A map doesn't know its node's ``none_atom``, until it gets both ``None`` and ``undefined``."""
        pairs = self._entries.values()
        self._entries = {}
        self._exact_key = exact_key_with_nil
        self._add(pairs)

    def __getitem__(self, key: Any) -> Any:
        try:
            return self._entries[self._exact_key(key)][1]
        except (KeyError, ValueError):  # the second one means that no map can have this key
            raise KeyError(key) from None

    def __iter__(self) -> Iterator[Any]:
        return (key for key, _ in self._entries.values())

    def __len__(self) -> int:
        return len(self._entries)

    def __eq__(self, other: object) -> bool:
        if isinstance(other, TermMap):
            mine, theirs = self._entries, other._entries
            return mine.keys() == theirs.keys() and all(theirs[k][1] == v for k, (_, v) in mine.items())
        if isinstance(other, Mapping):
            absent = object()
            return len(self) == len(other) and all(self.get(key, absent) == value for key, value in other.items())
        return NotImplemented

    __hash__ = None  # type: ignore[assignment]  # as for dict: the values may be anything

    def __repr__(self) -> str:
        return f"TermMap([{', '.join(f'({k!r}, {v!r})' for k, v in self._entries.values())}])"

    def __reduce__(self) -> tuple[Any, ...]:
        return (TermMap, (list(self._entries.values()),))
