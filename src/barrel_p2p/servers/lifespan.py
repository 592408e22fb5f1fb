"""An ``init`` with a ``yield``. The code after it runs when the server ends, as in a fixture of pytest.

Both parts run in the task of the server, as task groups require. A task group whose task fails cancels that task. The
server then resumes ``init``, and gets the error when the group's block ends.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator
from contextlib import suppress
from typing import Any, Final

from barrel_p2p.process.process import RUNNING, Process
from barrel_p2p.process.reasons import user_traceback
from barrel_p2p.process.steps import cancels_of, is_killed, is_unwinding
from barrel_p2p.process.subject import fields_of

logger = logging.getLogger("barrel_p2p.process")


class Lifespan:
    """An ``init`` that waits at its ``yield``.

    Attributes:
        is_ended_by_parent: The server traps exits, and has got the exit signal of its parent.
    """

    __slots__ = ("_init", "_process", "_title", "is_ended_by_parent")

    def __init__(self, init: AsyncGenerator[Any, Any], process: Process, title: str) -> None:
        self._init: Final = init
        self._process: Final = process
        self._title: Final = title
        self.is_ended_by_parent = False

    async def finish(self) -> None:
        """Run the code after the ``yield``, and raise its exception. After a kill, only its blocks unwind."""
        process = self._process
        if is_killed(process):
            with suppress(StopAsyncIteration):
                await self._init.athrow(asyncio.CancelledError())
            return
        process.trap_exit = True  # The server ends anyway, so only a kill may interrupt it.
        cancels = cancels_of(process)
        limit = asyncio.timeout(self._time_limit())
        try:
            async with limit:
                await self._resume()
        except BaseException as error:
            if isinstance(error, TimeoutError) and limit.expired():
                self._warn_of_cut(error.__context__ or error)  # Python 3.11.2 sets no ``__cause__``
                return
            if is_killed(process) and is_unwinding(error, process, cancels):
                self._warn_of_cut(error.__cause__ or error)
            raise

    async def _resume(self) -> None:
        with suppress(StopAsyncIteration):
            await anext(self._init)
            await self._init.athrow(RuntimeError(f"{self._title}.init may yield only once"))

    def _time_limit(self) -> float | None:
        """None if an exit signal or a supervisor limits the time already."""
        process = self._process
        if process.status != RUNNING:
            return None
        supervisor = process.runtime.supervisors.get(process.pid)
        if self.is_ended_by_parent and supervisor is not None and supervisor.status == RUNNING:
            return None
        return process.runtime.exit_grace

    def _warn_of_cut(self, cancellation: BaseException) -> None:
        text = (
            "%s.init is cut off after its yield, because it takes too long. A TaskGroup waits for its tasks, so cancel "
            "those that never end"
        )
        logger.warning(text, self._title, exc_info=user_traceback(cancellation), extra=fields_of(self._process.label))


def sole_error(error: BaseException) -> BaseException:
    """The error of the one task that has failed in a task group. The text of the group itself says nothing."""
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error
