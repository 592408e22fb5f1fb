"""The label of an entity's process. It lets the log lines about any process say which entity they mean."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Any, Final

BLOCKING_ADVICE: Final = "run a model or blocking I/O by `asyncio.to_thread`, and pure Python by `await offload(...)`"


class Subject(ABC):
    """The entity that a process belongs to.

    ``str`` gives the kind and the key.
    """

    __slots__ = ()

    @abstractmethod
    def fields(self) -> dict[str, str]:
        """The kind, the key and the latest method, as fields of a log line."""

    @abstractmethod
    def blocked(self, function: Any, where: str, seconds: float) -> None:
        """Report a function that has blocked the event loop."""


def fields_of(label: Any) -> dict[str, str] | None:
    """The ``extra`` of a log line about the process with this label."""
    return label.fields() if isinstance(label, Subject) else None
