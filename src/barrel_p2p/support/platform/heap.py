"""Keeps the memory of large messages for reuse.

glibc returns free memory to the kernel once it exceeds twice the largest block that the program has freed: see
``M_MMAP_THRESHOLD`` in mallopt(3). A message and its copies take more than that, so each would pay for new pages.
Those page faults can double the CPU time of a call with 500 kB of text.

This has a price. Objects below ``BLOCK_BYTES`` then come from the heap, which shrinks only at its end. So one live
object can keep hundreds of MiB of freed ones in the OS process.
"""

from __future__ import annotations

from functools import cache
from typing import Final

#: The end of the heap may keep twice as much. That holds the copies of a message of 2 MB.
BLOCK_BYTES: Final = 4 << 20


@cache
def keep_freed_memory() -> None:
    """Free one block whose pages nobody has touched. Other allocators, and a tuned glibc, are unaffected.

    The block has no effect if it fits into a free gap of the heap, because glibc then maps no memory for it.
    """
    bytes(BLOCK_BYTES)
