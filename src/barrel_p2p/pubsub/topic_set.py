"""The topics of one node in four bytes each, with their latest changes."""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections import deque
from collections.abc import Iterable
from struct import pack, unpack
from typing import Final

from barrel_p2p.pubsub.messages import KEY_BYTES, MAX_TOPICS, Change, Interest

LOG_BYTES: Final = 64 << 10  # of the latest changes: some seconds of logins on a busy node
CHANGE_BYTES: Final = 200  # of the Python objects of a change
PIECE_KEYS: Final = 2 * MAX_TOPICS  # in one message, which fits the lowest ``max_message``


def keys_in(data: bytes) -> tuple[int, ...]:
    return unpack(f">{len(data) // KEY_BYTES}I", data)


def joined(keys: Iterable[int]) -> bytes:
    numbers = tuple(keys)
    return pack(f">{len(numbers)}I", *numbers)


class TopicSet:
    """A set of ``key_of`` topics, as a sorted array."""

    __slots__ = ("_keys", "_log", "_log_bytes")

    def __init__(self, keys: Iterable[int] = ()) -> None:
        self._keys = array("I", sorted(keys))
        self._log: deque[Interest] = deque()
        self._log_bytes = 0

    def __len__(self) -> int:
        return len(self._keys)

    def __contains__(self, key: int) -> bool:
        at = bisect_left(self._keys, key)
        return at < len(self._keys) and self._keys[at] == key

    def apply(self, interest: Interest, change: Change) -> None:
        """Apply the ``change`` of an interest, which must follow the last one."""
        for key in keys_in(change.removed):
            if key in self:
                del self._keys[bisect_left(self._keys, key)]
        for key in keys_in(change.added):
            if key not in self:
                self._keys.insert(bisect_left(self._keys, key), key)
        self._log.append(interest)
        self._log_bytes += CHANGE_BYTES + interest.size
        while self._log_bytes > LOG_BYTES:
            self._log_bytes -= CHANGE_BYTES + self._log.popleft().size

    def changes_after(self, version: int) -> list[Interest] | None:
        """None: they are forgotten."""
        if not self._log or self._log[0].version > version + 1:
            return None
        return [interest for interest in self._log if interest.version > version]

    def pieces(self) -> list[bytes]:
        """All keys, joined, in at least one piece."""
        return [joined(self._keys[at : at + PIECE_KEYS]) for at in range(0, len(self._keys) or 1, PIECE_KEYS)]
