"""Logs a warning only the first time, for a mistake that a program would repeat in each call."""

from __future__ import annotations

import logging
from collections.abc import Hashable, Mapping
from typing import Final

from barrel_p2p.support.bounded import put_newest

MAX_REMEMBERED: Final = 1000  # warnings. The oldest is forgotten first, and may then be logged again.


class OnceLog:
    def __init__(self, logger: logging.Logger) -> None:
        self._logger = logger
        self._logged: dict[tuple[str, Hashable], None] = {}

    def warning(
        self, text: str, *args: object, cause: Hashable = None, extra: Mapping[str, object] | None = None
    ) -> None:
        """Log as ``Logger.warning`` does, unless this text has been logged for this cause."""
        if (text, cause) not in self._logged:
            put_newest(self._logged, (text, cause), None, MAX_REMEMBERED)
            self._logger.warning(text, *args, extra=extra, stacklevel=2)
