"""The broadcasts of a busy program travel as one *bundle*, whose payload is the list of their encoded payloads.

A neighbour without ``Feature.BUNDLES`` gets the *parts* as broadcasts of their own, and so may pass them on to other
nodes. The ids tell what belongs together, so that a node delivers each part once, in whichever form it comes first::

    a bundle    Random:24/binary, "bundle", Count
    a part      Random:24/binary, "bundle", Count, Number

The id of a part has 32 bytes, like any other that such a neighbour gets.
"""

from __future__ import annotations

from random import Random
from typing import Any, Final

MAX_PARTS: Final = 200  # Their delivery takes about a millisecond.
MAX_BYTES: Final = 1 << 15  # of the parts together, as for a delta. A larger broadcast travels alone.

_RANDOM_BYTES: Final = 24
_MARK: Final = b"bundle"
_ID_BYTES: Final = _RANDOM_BYTES + len(_MARK) + 1
_NUMBERS: Final = [bytes([number]) for number in range(256)]


def new_bundle_id(rng: Random, count: int) -> bytes:
    return rng.randbytes(_RANDOM_BYTES) + _MARK + _NUMBERS[count]


def is_bundle(id: bytes) -> bool:
    return len(id) == _ID_BYTES and id.startswith(_MARK, _RANDOM_BYTES)


def broadcasts_in(id: bytes) -> int:
    """How many broadcasts an id stands for."""
    return id[-1] if is_bundle(id) else 1


def part_ids(bundle: bytes) -> list[bytes]:
    return [bundle + number for number in _NUMBERS[: bundle[-1]]]


def bundle_of(id: bytes) -> bytes | None:
    """The id of the bundle, if this is the id of one of its parts."""
    is_part = id.startswith(_MARK, _RANDOM_BYTES) and len(id) == _ID_BYTES + 1 and id[-1] < id[-2]
    return id[:-1] if is_part else None


def number_of(part: bytes) -> int:
    """The position of a part in its bundle."""
    return part[-1]


def are_parts(payload: Any, bundle: bytes) -> bool:
    """Whether a payload fits the id of a bundle. The parts may still be no terms."""
    return type(payload) is list and len(payload) == bundle[-1] and set(map(type, payload)) == {bytes}
