"""Copies the values that pass between an entity or the instance of a pool, and a process of the same node.

A caller can't choose the node of either. So a value takes the way through the codec on one node too. Neither side
sees the other's later changes, and the value arrives with the types that it would have on another node.
Only named tuples and ``defaultdict`` keep their classes, because programs for one node rely on that.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict, defaultdict
from functools import cached_property, partial
from inspect import getattr_static
from itertools import chain, repeat
from types import MemberDescriptorType
from typing import Any, Final

from msgspec import Struct

from barrel_p2p._native import Waiter, has_container_subclass, holds_only
from barrel_p2p.errors import DecodeError, EncodeError, Refused
from barrel_p2p.support.repeat_log import OnceLog
from barrel_p2p.term import fields
from barrel_p2p.term.codec import Codec, is_term
from barrel_p2p.term.maps import TermMap
from barrel_p2p.term.measuring import Measurement
from barrel_p2p.term.refusals import with_class
from barrel_p2p.term.size import weigh
from barrel_p2p.term.stored import decode_without_objects
from barrel_p2p.term.types import Atom, Pid

_UNCHANGING: Final = frozenset({type(None), bool, int, str, bytes})
_LEAVES: Final[set[type]] = {*_UNCHANGING, float, Atom}
# A snapshot takes a request and its arguments apart. The codec copies anything larger faster than Python does.
_ENVELOPE_LEVELS: Final = 3
_ENVELOPE_PARTS: Final = 16
_SHARED_BYTES: Final = 16_384  # A smaller copy costs less than the search for what it could share with its original.
_PART_BYTES: Final = 1024  # Likewise, for the average part of a container.


class Isolation:
    """Copies values for the entities of one kind, or for the instance of a pool.

    Args:
        owner: What the warning about a shared value calls that server. Without it, there is no warning.
        builds_objects: A copy that is only sent on needs no objects, whose code would run twice.
    """

    def __init__(
        self, codec: Codec, owner: str | None, *, logger: str = "barrel_p2p.entities", builds_objects: bool = True
    ) -> None:
        self._codec = codec
        self._decode = codec.decode if builds_objects else partial(decode_without_objects, codec)
        self._builds_objects = builds_objects
        self._owner = owner
        self._logger = logger
        self._once = OnceLog(logging.getLogger(logger))

    @cached_property
    def of_replies(self) -> Isolation:
        """The same for replies and streamed items, which may have infinity and NaN."""
        codec = self._codec.with_any_floats()
        replies = Isolation(codec, self._owner, logger=self._logger, builds_objects=self._builds_objects)
        replies._once = self._once
        return replies

    def copy(self, value: Any) -> Any:
        """The value as another node would get it. One that can't be sent is returned itself, with one warning."""
        if type(value) in _UNCHANGING:
            return value
        try:
            term = with_class(value, is_term) if isinstance(value, Refused) else value
            data = self._codec.encode(term)
            copy = self._decode(data)
        except (EncodeError, DecodeError) as error:
            if self._owner is not None:
                text = (
                    "%s and a process of its node share a value that can't be sent. "
                    "That will fail when it runs on another node: %s"
                )
                self._once.warning(text, self._owner, error)
            return value
        try:
            if len(data) >= _SHARED_BYTES:
                copy = _sharing(value, copy, len(data))
            return self._with_classes(value, copy)
        except RecursionError:  # the codec takes deeper values than Python does
            return copy

    def weighed(self, value: Any) -> tuple[Any, int]:
        """The value, and about how many bytes it takes. The size of one that can't be sent is 0.

        Only a ``dump`` of the program knows the size of its object, and it may consume that object. So such a value
        is replaced by a copy.
        """
        try:
            with Measurement() as measurement:
                size = weigh(value)
            if not measurement.has_skipped:
                return value, size
            data = self._codec.encode(value)
            return self._with_classes(value, self._decode(data)), size + len(data)
        except (EncodeError, DecodeError, RecursionError):
            return value, 0

    def snapshot(self, value: Any) -> Any:
        """A copy that is only sent on. It shares what can't change, such as the bytes among the arguments of a cast.

        A value that can't be sent is returned itself. A local entity may get it, and nobody would rebuild its objects.
        """
        if type(value) not in (tuple, list, dict):
            return self._copy_object(value)
        copy = self._copy_by_parts(value, _ENVELOPE_LEVELS)
        try:
            self._codec.encode(copy)
        except EncodeError:
            return value
        return copy

    def _copy_by_parts(self, value: Any, levels: int) -> Any:
        kind = type(value)
        if kind in _LEAVES or kind is Pid:
            return value
        if kind not in (tuple, list, dict):
            return self._copy_object(value)
        value = kind(value)  # in one step, because another thread may change the original
        if holds_only(value, _LEAVES):
            return value
        parts = value.values() if kind is dict else value
        if not levels or len(parts) > _ENVELOPE_PARTS or any(isinstance(part, Refused) for part in parts):
            return self.copy(value)  # A refusal has another form as a part than as a whole value.
        copies = [self._copy_by_parts(part, levels - 1) for part in parts]
        return dict(zip(value, copies, strict=True)) if kind is dict else kind(copies)

    def _copy_object(self, value: Any) -> Any:
        """Only the codec knows how an object travels. So the copy gets the original's bytes back afterwards."""
        copy = self.copy(value)
        if type(copy) is dict:
            _share_bytes(value, copy)
        return copy

    def _with_classes(self, value: Any, copy: Any) -> Any:
        """Give the parts of a copy the classes of the original's named tuples and ``defaultdict``."""
        if not has_container_subclass(value):
            return copy
        plain = type(copy)
        if plain is TermMap and isinstance(value, dict) and not self._builds_objects:
            # Its keys have stayed structs, which no dict can hold. The originals serve, because a key doesn't change.
            return _with_factory(value, {key: self.copy(part) for key, part in _pairs_of(value)})
        if plain not in (tuple, list, dict) or not isinstance(value, plain) or len(value) != len(copy):
            return copy
        if plain is dict:
            if not holds_only(copy, _LEAVES):
                pairs = _pairs_of(value)
                copy = copy | {key: self._with_classes(part, copy[key]) for key, part in pairs if key in copy}
                keys = {key: key for key, _ in pairs}
                copy = {self._with_classes(keys.get(key), key): part for key, part in copy.items()}
            return _with_factory(value, copy)
        if not holds_only(copy, _LEAVES):
            originals = chain(value, repeat(None))  # Another thread may shorten a list meanwhile.
            copy = plain(map(self._with_classes, originals, copy))
        return value._make(copy) if plain is tuple and hasattr(value, "_make") else copy


def _sharing(value: Any, copy: Any, size: int) -> Any:
    """A copy of about ``size`` bytes, with the original's texts and bytes in place of its own.

    The search skips containers of many small parts, so that it costs little beside the codec.
    """
    kind = type(copy)
    if kind in (bytes, str):
        return value if type(value) is kind and value == copy else copy
    if kind in (list, tuple, dict):
        part_size = size // max(len(copy), 1)
        if part_size < _PART_BYTES or not isinstance(value, kind):
            return copy
        if kind is dict:
            return {key: _sharing(dict.get(value, key), part, part_size) for key, part in copy.items()}
        return kind(map(_sharing, chain(value, repeat(None)), copy, repeat(part_size)))
    if kind is type(value) and kind not in _LEAVES and fields.are_sent(kind):
        originals, parts = fields.of(value), fields.of(copy)
        shared = _sharing(originals, parts, size)
        return fields.replaced(copy, {name: part for name, part in shared.items() if part is not parts[name]})
    return copy


def _share_bytes(value: object, struct: dict[Any, Any]) -> None:
    """Put the ``bytes`` in the fields of an object into its struct, and those of nested objects into theirs."""
    pending = [(value, struct)]  # The codec takes deeper values than a recursion would.
    while pending:
        owner, fields = pending.pop()
        for name, part in fields.items():
            if type(name) is not Atom or type(part) not in (bytes, dict):
                continue
            original = _field_of(owner, name)
            if type(part) is dict and original is not None:
                pending.append((original, part))
            elif type(original) is bytes and original == part:  # A class may send another value than it holds.
                fields[name] = original


def _field_of(owner: object, name: str) -> object:
    """The value that an object stores under a name, or None. No property of the program runs."""
    found = getattr_static(owner, name, None)
    if type(found) is not MemberDescriptorType:
        return found
    try:
        return found.__get__(owner)
    except (AttributeError, TypeError):  # The slot is empty, or belongs to another class.
        return None


def _pairs_of(value: dict[Any, Any]) -> list[tuple[Any, Any]]:
    """The pairs of a dict in one step, because another thread may change it."""
    return list((value.copy() if type(value) is OrderedDict else value).items())


def _with_factory(value: dict[Any, Any], copy: dict[Any, Any]) -> dict[Any, Any]:
    return defaultdict(value.default_factory, copy) if type(value) is defaultdict else copy


class CopyingWaiter(Struct, eq=False):
    """Takes the place of a call's waiter, so that the reply is copied before the entity can change it."""

    waiter: Waiter | asyncio.Future[Any]
    isolation: Isolation

    def done(self) -> bool:
        return self.waiter.done()

    def set_result(self, reply: Any) -> None:
        self.waiter.set_result(self.isolation.copy(reply))
