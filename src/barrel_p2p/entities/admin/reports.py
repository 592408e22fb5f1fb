"""What the operations on saved states return."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

HostStatus = Literal["up", "joining", "leaving", "failing", "unreachable", "missing"]


@dataclass(frozen=True)
class EntityHost:
    """A host of a kind, as ``node.entities.hosts`` reports it."""

    name: str
    """The name of the host's node. A host that has returned with an empty disk may be listed twice."""
    status: HostStatus
    """``up``; ``joining`` while it copies states; ``leaving``; ``failing`` if its disk refuses writes; ``unreachable``
    if it lives, but the reporting host can't reach it; ``missing`` if it or its disk is gone."""
    votes: bool
    """Whether the host is in the roster, and so holds states. Always false with a database."""


@dataclass(frozen=True)
class Forgetting:
    """What ``node.entities.forget_host`` does, or would do."""

    hosts: tuple[str, ...]
    """The hosts that are forgotten."""
    may_lose: bool
    """Whether saved states may be lost."""
    text: str
    """The consequences, for an operator."""


@dataclass(frozen=True)
class Restored:
    """The result of ``node.entities.restore``."""

    written: int
    """How many states of the backup were stored."""
    skipped: int
    """How many states of the backup were not stored, because their keys have a state."""
