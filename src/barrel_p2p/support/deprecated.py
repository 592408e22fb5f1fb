"""Keeps the names and values of earlier releases working. ``docs/how-to/upgrade.md`` lists them."""

from __future__ import annotations

import inspect
import logging
import warnings


def warn(old: str, advice: str) -> None:
    """Warn at the line of the program that called the library, because Python filters warnings by that place."""
    frame, level = inspect.currentframe(), 1
    while frame is not None and frame.f_globals.get("__name__", "").partition(".")[0] == "barrel_p2p":
        frame, level = frame.f_back, level + 1
    warnings.warn(f"{old} is deprecated: {advice}", DeprecationWarning, stacklevel=level)


class DeprecatedLogger:
    """The old name of a logger. It becomes the parent of the new logger, so its level and handlers still apply."""

    def __init__(self, old: str, new: logging.Logger) -> None:
        self._old = new.parent = logging.getLogger(old)
        self._new = new

    def warn_if_configured(self) -> None:
        """``logging`` doesn't tell when a program sets a level or adds a handler, so the owner has to ask."""
        if self._old.level or self._old.handlers:
            warn(f"the logger {self._old.name}", f"use {self._new.name}")
