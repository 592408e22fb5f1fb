"""Detects a program without ``if __name__ == "__main__"``, whose workers would each start the program again."""

from __future__ import annotations

import sys

from barrel_p2p.errors import ConfigError

GUARD = 'if __name__ == "__main__":'


def refuse_in_worker() -> None:
    """Raise if a worker of this program imports its main module, and the module starts the program again.

    Raises:
        ConfigError: The module has no guard.
    """
    multiprocessing = sys.modules.get("multiprocessing")  # every worker has it, and most nodes don't need it
    if multiprocessing is None:
        return
    if getattr(multiprocessing.current_process(), "_inheriting", False):  # as in the check of multiprocessing itself
        raise ConfigError(f"a worker process imported the main module, which started a node: start it below `{GUARD}`")
