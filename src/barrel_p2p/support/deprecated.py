"""Keeps the names and values of earlier releases working. ``docs/how-to/upgrade.md`` lists them."""

from __future__ import annotations

import inspect
import warnings


def warn(old: str, advice: str) -> None:
    """Warn at the line of the program that called the library, because Python filters warnings by that place."""
    frame, level = inspect.currentframe(), 1
    while frame is not None and frame.f_globals.get("__name__", "").partition(".")[0] == "barrel_p2p":
        frame, level = frame.f_back, level + 1
    warnings.warn(f"{old} is deprecated: {advice}", DeprecationWarning, stacklevel=level)
