"""Changes the pins of a running node for its peers. The event loop doesn't wait for the disk."""

from __future__ import annotations

import asyncio
import logging
from typing import Any

from barrel_p2p.auth.endorsement import Chain
from barrel_p2p.auth.fingerprint import PinVerdict
from barrel_p2p.auth.keys import MAX_PINS, TrustStore
from barrel_p2p.disk.best_effort import BestEffortIo
from barrel_p2p.errors import AuthError, ConfigError
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.keys")


class PinWriter:
    """Writes new and changed pins to the disk in a thread.

    A new key counts from the moment of ``meet``, so a disk that hangs lets no second key take its name.
    """

    def __init__(self, trust: TrustStore) -> None:
        self._trust = trust
        self.io = BestEffortIo()
        # An entry of these two ends with its operation.
        self._met: dict[Atom, tuple[bytes, asyncio.Future[None]]] = {}
        self._marking: set[Atom] = set()

    def verdict(self, name: Atom, key: bytes) -> PinVerdict:
        """As ``TrustStore.verdict``. The key of a ``meet`` under way is still new, because its pin may fail."""
        verdict = self._trust.verdict(name, key)
        if verdict.word != "new":
            return verdict
        if name in self._met:
            met, _ = self._met[name]
            return verdict if met == key else PinVerdict("mismatch", met)
        return verdict if len(self._met) < MAX_PINS else PinVerdict("full")

    def meet(self, name: Atom, key: bytes) -> asyncio.Future[None]:
        """Begin ``TrustStore.meet``. The future has its errors.

        Raises:
            AuthError: Another key has taken the name since the verdict.
        """
        if self.verdict(name, key).word == "mismatch":
            raise AuthError("key_mismatch", f"another key was pinned for {name} during its handshake", name)
        if name not in self._met:
            writing = self.io.start(self._trust.meet, name, key)
            self._met[name] = key, writing
            writing.add_done_callback(lambda _: self._written(name, writing))
        return self._met[name][1]

    def _written(self, name: Atom, writing: asyncio.Future[Any]) -> None:
        del self._met[name]
        if writing.exception() is None:
            self.io.start_beside(self._trust.sync, name)  # Other handshakes don't wait for this flush.

    def move(self, name: Atom, chain: Chain) -> asyncio.Future[None]:
        """Do ``TrustStore.move``, so that the old key is refused at once. The future has the errors of ``save``."""
        self._trust.move(name, chain)
        return self.io.start(self._trust.save, name)

    def used(self, name: Atom) -> None:
        """Begin ``TrustStore.used``."""
        if self._trust.pinned(name) is not None and name not in self._marking:
            self._marking.add(name)
            self.io.start(self._mark, name).add_done_callback(lambda _: self._marking.discard(name))

    def _mark(self, name: Atom) -> None:
        try:
            self._trust.used(name)
        except ConfigError as error:
            log.warning("the needless pin of %s stays: %s", name, error, extra={"peer": name})

    def unpin(self, name: Atom) -> asyncio.Future[bool]:
        """Begin ``TrustStore.unpin``."""
        return self.io.start(self._trust.unpin, name)
