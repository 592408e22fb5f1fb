"""Reports a node as not ready if its files have disappeared while it runs."""

from __future__ import annotations

import logging
from collections.abc import Callable

from barrel_p2p.distribution.context import NodeService, ServiceContext

log = logging.getLogger("barrel_p2p.disk")


class DiskWatch(NodeService):
    """Makes a node unready while its files are gone.

    The directory of a client isn't watched. It is temporary, so the system may clean it.
    """

    def __init__(self, context: ServiceContext, on_unready: Callable[[], None]) -> None:
        self._context = context
        self._loss: str | None = None
        self._on_unready = on_unready

    def start(self) -> None:
        if not self._context.is_client:
            self._context.disk.watch(self._changed)

    def is_ready(self) -> bool:
        return self._loss is None

    def unready_reasons(self) -> list[str]:
        return [] if self._loss is None else [self._loss]

    def _changed(self, loss: str | None) -> None:
        self._loss = loss
        if loss is None:
            log.info("the files of %s are in their places again", self._context.name)
            self._context.runtime.may_be_ready.set()
            return
        log.error("%s confirms no more writes: %s", self._context.name, loss)
        self._on_unready()
