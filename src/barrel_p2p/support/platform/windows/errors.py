"""Turns the errors of pywin32 into those of the standard library."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import pywintypes


@contextlib.contextmanager
def as_os_error(file: object) -> Iterator[None]:
    try:
        yield
    except pywintypes.error as error:
        # Python derives ``errno`` and the subclass from the fourth argument.
        raise OSError(0, error.strerror.rstrip("."), str(file), error.winerror) from None
