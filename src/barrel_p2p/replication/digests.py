"""The numbers in a round of anti-entropy: how they travel, and the check of those that a peer sends.

Digests and versions are 64-bit numbers. Many travel at once, so they are packed into one binary, most significant byte
first. The readers return None for what no Python node sends.
"""

from __future__ import annotations

from collections.abc import Mapping
from struct import pack, unpack
from typing import Any, Final

from barrel_p2p.support.slices import batched

MAX_COUNT: Final = 1024  # buckets
VERSIONS_PER_MESSAGE: Final = 2048  # about: 16 KiB, and some 5 ms of work on either side


def bucket_count(size: int) -> int:
    """The number of buckets for ``size`` parts: each has about eight."""
    return min(max(1 << (size >> 3).bit_length(), 16), MAX_COUNT)


def is_too_coarse(count: int, size: int) -> bool:
    """Whether one of ``count`` buckets has too many of ``size`` parts for a message, although there could be more."""
    return count < MAX_COUNT and size // count > VERSIONS_PER_MESSAGE


def write_numbers(numbers: list[int]) -> bytes:
    return pack(f">{len(numbers)}Q", *numbers)


def read_sums(data: Any) -> list[int] | None:
    """The digests of all buckets, whose number is a power of two."""
    return read_numbers(data) if data.__class__ is bytes and _is_count(len(data) >> 3) else None


def read_numbers(data: Any) -> list[int] | None:
    if data.__class__ is not bytes or len(data) % 8:
        return None
    return list(unpack(f">{len(data) >> 3}Q", data))


def write_sparse(sums: Mapping[int, int]) -> bytes:
    """The digests of some of ``MAX_COUNT`` buckets, each behind its bucket."""
    return write_numbers([number for pair in sums.items() for number in pair])


def read_sparse(data: Any) -> dict[int, int] | None:
    numbers = read_numbers(data) if data.__class__ is bytes and len(data) <= 16 * MAX_COUNT else None
    if numbers is None or len(numbers) % 2 or any(bucket >= MAX_COUNT for bucket in numbers[::2]):
        return None
    return dict(zip(numbers[::2], numbers[1::2], strict=True))


def _is_count(count: Any) -> bool:
    return count.__class__ is int and 1 <= count <= MAX_COUNT and not count & (count - 1)


def bucket_slices(buckets: list[int], width: int) -> list[list[int]]:
    """Group buckets of about ``width`` versions each, one group for each message."""
    return list(batched(buckets, max(VERSIONS_PER_MESSAGE // max(width, 1), 1)))


def write_held(holding: Mapping[int, list[int]]) -> list[tuple[int, bytes]]:
    """``[{Bucket, Versions}]``."""
    return [(bucket, write_numbers(versions)) for bucket, versions in holding.items()]


def read_held(count: Any, parts: Any) -> dict[int, bytes] | None:
    """The versions by bucket. They stay packed, because they may have to wait for their turn."""
    if not _is_count(count) or parts.__class__ is not list or len(parts) > count:
        return None
    held: dict[int, bytes] = {}
    for part in parts:
        if part.__class__ is not tuple or len(part) != 2:
            return None
        bucket, data = part
        if data.__class__ is not bytes or len(data) % 8 or bucket.__class__ is not int or not 0 <= bucket < count:
            return None
        held[bucket] = data
    return held
