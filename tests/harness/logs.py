"""For tests that count log lines, or assert that there are none."""

from __future__ import annotations

import logging

import pytest

#: A pause of the machine can add this warning to any test of real nodes.
BLOCKED_LOOP = "has blocked the event loop"


def apart_from_pauses(caplog: pytest.LogCaptureFixture) -> list[logging.LogRecord]:
    """The records without the warning about a blocked loop."""
    return [record for record in caplog.records if BLOCKED_LOOP not in str(record.msg)]


def warnings_in(caplog: pytest.LogCaptureFixture, about: str | None = None) -> list[str]:
    """The warnings and errors of real nodes, without those about a blocked loop. ``about`` selects those of a peer."""
    records = [record for record in apart_from_pauses(caplog) if record.levelno >= logging.WARNING]
    return [record.getMessage() for record in records if about in (None, getattr(record, "peer", None))]


def logged(world, text: str = "", level: int | None = None) -> list[str]:
    """The lines of a simulated world that contain a text. By default, they may have any level."""
    return [line.text for line in world.log if text in line.text and level in (None, line.level)]


def warnings_of(world, text: str = "") -> list:
    """The warnings and errors of a simulated world that contain a text."""
    return [line for line in world.log if line.level >= logging.WARNING and text in line.text]
