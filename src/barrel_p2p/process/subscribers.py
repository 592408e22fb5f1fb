"""Processes that subscribed to the events of a service, which arrive as messages."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from barrel_p2p.process.process import DEAD, RUNNING, Process


class Subscribers:
    """The subscribers to one kind of event. Dead processes are removed."""

    def __init__(self) -> None:
        self._processes: dict[Process, None] = {}

    def __len__(self) -> int:
        """The number of subscribers, of which some may have died."""
        return len(self._processes)

    def __iter__(self) -> Iterator[Process]:
        return iter(self._processes)

    def add(self, process: Process) -> None:
        """Subscribe ``process``. Subscribing twice has no further effect."""
        if process.status != DEAD:
            self._processes[process] = None

    def remove(self, process: Process) -> None:
        self._processes.pop(process, None)

    def any(self) -> bool:
        """Whether a subscriber lives."""
        return any(process.status == RUNNING for process in self._processes)

    def tell_first(self, messages: Sequence[Any], is_event: Callable[[Any], bool]) -> None:
        """Put events ahead of the waiting messages, but behind earlier events. They ignore the bound of a mailbox."""
        for process in self._processes:
            if process.status != RUNNING:
                continue
            earlier = max((count for count, message in enumerate(process.mailbox, 1) if is_event(message)), default=0)
            ahead = [process.mailbox.popleft() for _ in range(earlier)]
            for message in reversed([*ahead, *messages]):
                process.put_first(message)
            process.taken += len(process.mailbox)  # A selective receive starts its search again.

    def tell(self, message: Any) -> None:
        for process in list(self._processes):
            if process.status == RUNNING:
                process.put(message)
            else:
                del self._processes[process]
