"""The processes that subscribed to the registry. They are indexed, so that an event costs only its own subscribers."""

from __future__ import annotations

from collections.abc import Hashable
from re import Pattern
from typing import Final

from msgspec import Struct

from barrel_p2p.process.process import RUNNING, Process
from barrel_p2p.process.signals import Monitor
from barrel_p2p.support.tables import remove_inner

ALL_NAMES: Final = None

#: The key of a name, a pattern, or ``ALL_NAMES``.
Filter = Hashable | Pattern[str] | None


class _Subscription(Struct):
    wanted: Filter
    end: Monitor  # of the process


class ServiceSubscribers:
    """A process has one subscription at most, which ends with the process."""

    def __init__(self) -> None:
        self._subscriptions: dict[Process, _Subscription] = {}
        self._by_key: dict[Filter, dict[Process, None]] = {}
        self._by_pattern: dict[Pattern[str], dict[Process, None]] = {}

    def __len__(self) -> int:
        return len(self._subscriptions)

    def add(self, process: Process, wanted: Filter) -> None:
        subscription = self._subscriptions.get(process)
        if subscription is not None and subscription.wanted != wanted:
            raise ValueError(
                "this process has subscribed to other services already, and can have only one subscription: "
                "call unsubscribe() first, or follow several names with pattern="
            )
        if subscription is not None or process.status != RUNNING:
            return
        end = process.runtime.watch(process.pid, lambda _: self.remove(process))
        self._subscriptions[process] = _Subscription(wanted, end)
        if isinstance(wanted, Pattern):
            self._by_pattern.setdefault(wanted, {})[process] = None
        else:
            self._by_key.setdefault(wanted, {})[process] = None

    def remove(self, process: Process) -> None:
        subscription = self._subscriptions.pop(process, None)
        if subscription is None:
            return
        process.runtime.end_monitor(subscription.end)
        if isinstance(subscription.wanted, Pattern):
            remove_inner(self._by_pattern, subscription.wanted, process)
        else:
            remove_inner(self._by_key, subscription.wanted, process)

    def of(self, key: Hashable) -> list[Process]:
        """The subscribers to the name with this key. Patterns see only atoms and texts."""
        processes = [*self._by_key.get(ALL_NAMES, ()), *self._by_key.get(key, ())]
        if self._by_pattern and isinstance(key, bytes | str):
            text = key.decode("utf-8", "replace") if isinstance(key, bytes) else key
            for pattern, subscribers in self._by_pattern.items():
                if pattern.search(text):
                    processes += subscribers
        return processes
