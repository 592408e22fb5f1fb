"""The result of a failed check of permissions."""

from typing import NamedTuple


class Exposure(NamedTuple):
    """Why other users have access to a file, and what ends that. Both texts are parts of an error message."""

    cause: str
    remedy: str
    is_command: bool = True  # The remedy begins with a command that can be pasted.
