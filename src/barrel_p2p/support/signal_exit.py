"""Distinguishes a ``sys.exit`` in a signal handler from one in the code that the signal has interrupted."""

from __future__ import annotations

import signal
from inspect import getargvalues
from itertools import pairwise
from traceback import walk_tb
from types import FrameType


def is_from_signal_handler(error: SystemExit) -> bool:
    """Python runs a handler on top of the interrupted frame, and passes it that frame.

    A handler may have deleted its arguments, or have uninstalled itself. So either sign is enough.
    """
    installed = [getattr(signal.getsignal(number), "__code__", None) for number in signal.valid_signals()]
    frames = (frame for frame, _ in walk_tb(error.__traceback__))
    return any(frame.f_code in installed or _has_argument(frame, below) for below, frame in pairwise(frames))


def _has_argument(frame: FrameType, value: object) -> bool:
    names, rest, _, variables = getargvalues(frame)
    arguments = [variables.get(name) for name in names]
    if rest is not None and type(variables.get(rest)) is tuple:
        arguments += variables[rest]
    return any(argument is value for argument in arguments)
