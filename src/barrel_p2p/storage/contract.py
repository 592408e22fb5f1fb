"""The interface that entities need of a store.

Its rules alone ensure that each key has a single history of states. That doesn't depend on leases or clocks.
"""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from typing import Final

from barrel_p2p.errors import StateUnavailable
from barrel_p2p.process.reasons import STATE_UNAVAILABLE

KIND: Final = re.compile(r"[\w.-]{1,100}", re.ASCII)  # it is part of the name of a file
PARTS: Final = 256  # The first byte of a key is its partition. Ten hosts get equal shares, within about a tenth.
MAX_KEY: Final = 4200  # The most bytes of an entity's key, with its partition.
MAX_STATE: Final = 1 << 20  # The largest state in bytes, as for a value in a map.
MAX_RECORD: Final = 2 * MAX_STATE  # The most bytes of a state with its reminders and replies.
ONE_PLACE: Final = "Let the URL name one place: postgresql://user@host:port/database?search_path=schema"


@dataclass(frozen=True)
class Claim:
    """The right to write the state of a key, until somebody takes the key with a greater epoch.

    A store may add fields of its own in a subclass.
    """

    kind: str
    """The kind of the entity."""
    key: bytes
    """The key of the entity, as bytes that the store doesn't interpret."""
    epoch: int
    """The fencing token of this claim. Each later claim on the key has a greater epoch."""


class Store(ABC):
    """The saved states of entities::

        claim, state = await store.take("cart", key)
        await store.write(claim, new_state)

    Keys and states are bytes that the store doesn't interpret. A key has 1 to 4,200 bytes. A state has from one byte
    to 1 MiB, or to 2 MiB with reminders and replies. Several nodes use one store at the same time, each through an
    object of its own.

    Every method may be cancelled. It may wait while the store is out of reach, and then raises ``StateUnavailable``.
    It never reports a failure as a missing state. A write that raised or was cancelled may still take effect, but not
    after a later write of the key has returned.
    """

    @abstractmethod
    async def take(self, kind: str, key: bytes) -> tuple[Claim, bytes | None]:
        """End all earlier claims on a key. Return a new claim and the newest state, or None if there is no state."""

    @abstractmethod
    async def write(self, claim: Claim, state: bytes) -> None:
        """Replace the state. When this returns, the state survives a power failure.

        Writes of one claim take effect in the order in which they begin.

        Raises:
            StaleEpoch: Somebody else has taken the key. The state is stored only if the taker may have seen it.
        """

    @abstractmethod
    async def delete(self, claim: Claim) -> None:
        """Delete the state, with the guarantees and errors of ``write``. The claim still holds afterwards."""

    @abstractmethod
    async def holds(self, claim: Claim) -> bool:
        """Return whether nobody has taken the key since this claim."""

    @abstractmethod
    async def read(self, kind: str, key: bytes) -> bytes | None:
        """Return the newest state without taking the key, or None if there is no state."""

    @abstractmethod
    def keys(self, kind: str) -> AsyncIterator[bytes]:
        """Yield each key that has a state, in ascending order. Keys that change meanwhile may be left out."""

    async def may_have_state(self, kind: str, key: bytes) -> bool:
        """Return False if no entity of the kind has ever saved. A process then starts without taking its key."""
        return True

    def obstacle(self, kind: str, key: bytes) -> str:
        """Say why a request for this key has to wait, and what an operator can do. Callers get this text."""
        return "the store has not answered yet"

    async def close(self) -> None:  # noqa: B027
        """Release connections and files."""


class PagedStore(Store):
    """A store that reads many keys with one request. It is a class of its own, like ``IdentifiedStore``."""

    @abstractmethod
    async def read_first(self, kind: str, keys: Sequence[bytes]) -> list[bytes | None]:
        """Do ``read`` for the first of these keys: for at least one, and for as many as take a few megabytes."""

    @abstractmethod
    def scan(self, kind: str, is_wanted: Callable[[bytes], bool]) -> AsyncIterator[list[tuple[bytes, bytes | None]]]:
        """Yield the wanted ones of ``keys`` in batches, each with its state, or with None if it needs a ``read``."""


@dataclass(frozen=True)
class Identity:
    """What tells a store from all others."""

    id: str
    """A random text. A replica or a dump of the store has the same id."""
    is_unused: bool
    """Whether no key of the kind has been taken in this store."""
    is_foreign: bool = False
    """Whether the store's URL names another place first, and these tables were made from another URL."""
    has_left_old_place: bool = False
    """Whether the store's URL names another place first, which has no tables."""


class IdentifiedStore(Store):
    """A store that hosts can recognize. It is a class of its own, because stores of programs need no identity."""

    @abstractmethod
    async def identify(self, kind: str) -> Identity:
        """Return the identity. The first call gives the store one."""

    def leave_old_place(self) -> None:
        """An earlier incarnation has found ``Identity.has_left_old_place``, so the store needn't look there again."""


def unavailable(text: str) -> StateUnavailable:
    """Make the error of a store. If it ends an entity, the entity's callers get the same error."""
    return StateUnavailable((STATE_UNAVAILABLE, text), text)
