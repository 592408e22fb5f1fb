"""Turns the program's values into the bytes that a map holds, and those into objects again.

The first read of a value makes its *view*: the object in its read-only form, which all later reads share. So a node
pays nothing for the values that it never reads, and nothing that a reader does to a view can reach the bytes.
"""

from __future__ import annotations

import logging
from typing import Any, Final

from barrel_p2p.maps.objects import has_objects, require_frozen, unknown_fields_in
from barrel_p2p.options import Options
from barrel_p2p.replication.entry import UNREAD, Packed
from barrel_p2p.replication.wire import AROUND_VALUE
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.read_only import ReadOnlyList, can_be_shared, own_list, read_only
from barrel_p2p.term.stored import copy_held, decode_held
from barrel_p2p.term.tolerance import unchecked
from barrel_p2p.term.types import Atom, Pid, Port, Reference

log = logging.getLogger("barrel_p2p.maps")

#: Immutable types, whose values need no copy.
FIXED: Final = frozenset({int, str, bytes, Atom, float, bool, type(None), Pid, Reference, Port})
LONG_BYTES: Final = 512  # From this size on, a text or a binary isn't held beside its view.
MAX_WARNED: Final = 1000  # fields. Other nodes choose their names.

_DROPPED: Final = (
    "a write to the map %s has dropped %s, which another version of the program has stored, and which this version "
    "doesn't know. Deploy a new field to all nodes before any node sets it. If the field is obsolete, declare it as "
    "`ClassVar[None]`"
)


def value_codec(options: Options) -> Codec:
    """The codec for the values of a node's maps."""
    return options.codec(exact_empty_str=True, around=AROUND_VALUE)


class Views:
    """The keys and values of the map ``name``, as its program sees them. Any thread may read."""

    def __init__(self, name: str, codec: Codec, values: Codec) -> None:
        self._name = name
        self._codec = codec
        self._encode = values.encode
        self._warned: set[str] = set()

    def encode(self, value: Any) -> bytes:
        """The bytes of a value that the program writes. Raises EncodeError, or TypeError unless it is frozen."""
        data = self._encode(value)
        if type(value) not in FIXED:
            require_frozen(type(value), data, self._codec)
        return data

    def read(self, entry: Packed) -> Any:
        """The value of an entry, in its read-only form."""
        value = entry.view
        if value is UNREAD:
            value = self._make_view(entry)
        return own_list(value) if type(value) is ReadOnlyList else value

    def _make_view(self, entry: Packed) -> Any:
        data = entry.content
        may_have_objects = has_objects(data)
        value = decode_held(self._codec, data) if may_have_objects else self._codec.decode(data)
        if type(value) in (bytes, str) and len(data) >= LONG_BYTES:
            entry.hold_only(value)
            return value
        if type(value) not in FIXED:
            if may_have_objects:
                entry.unknown_fields = unknown_fields_in(value)
            if not can_be_shared(value):
                return read_only(value)
            value = read_only(value)
        entry.view = value
        return value

    def copy_value(self, entry: Packed) -> Any:
        """The value of an entry, which the program may change."""
        return decode_held(self._codec, entry.content)

    def copy_key(self, key: Any) -> Any:
        """A copy of the map's key for the program."""
        return key if type(key) in FIXED else copy_held(self._codec, key)

    def own_key(self, key: Any) -> Any:
        """A copy of the program's key for the map. Raises EncodeError."""
        return key if type(key) in FIXED else self._codec.decode(self._codec.encode(key))

    def for_message(self, entry: Packed) -> tuple[Any, Any]:
        """The key and the value for a subscriber. No caller could take an error, so the copies check nothing."""
        return self.key_for_message(entry.key), self._codec.decode(entry.content)

    def key_for_message(self, key: Any) -> Any:
        return key if type(key) in FIXED else unchecked(self.own_key, key)

    def warn_of_dropped_fields(self, old: Packed, new: Packed) -> None:
        """The program has replaced a value in which it has read unknown fields."""
        unreported = set(old.unknown_fields) - self._warned
        if not unreported or len(self._warned) >= MAX_WARNED:
            return
        dropped = unreported.difference(unknown_fields_in(self._codec.decode(new.content)))
        if dropped:
            self._warned |= dropped
            log.warning(_DROPPED, self._name, ", ".join(sorted(dropped))[:1000])
