"""Which of two processes keeps a global name: the resolve functions of OTP's ``global``.

``Sessions`` chooses the node that runs a resolve function. The function travels as a term: the fun
``global:random_exit_name/3`` and its like, or any other fun that an Erlang node gave.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Final

from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.distribution.remote.rpc import rpc
from barrel_p2p.errors import BarrelError
from barrel_p2p.global_names.core import pid_order
from barrel_p2p.global_names.functions import Functions
from barrel_p2p.global_names.wire import METHODS, NONE, PYTHON_FUNCTION, is_name
from barrel_p2p.process.reasons import KILL
from barrel_p2p.term.types import Atom, Export, Fun, Pid

log = logging.getLogger("barrel_p2p.global")

RESOLVE_SECONDS: Final = 10.0
"""For a resolve function on another node. It must be below the limit of the whole session."""
MAX_ASKED: Final = 3
"""Erlang nodes that are asked to run a fun. The nodes of one release all can, or none can."""

_CONFLICT: Final = Atom("global_name_conflict")


class Resolver:
    """Runs resolve functions on one node. ``known`` returns the nodes that share names with it.

    Any member can ask for that, and names the processes. Without a mesh, only processes of connected nodes hear of it.
    With one, two parts of the cluster may be about to meet, so their nodes are dialled.
    """

    def __init__(self, kernel: Kernel, known: Callable[[], list[Atom]], *, mesh: bool) -> None:
        self._kernel = kernel
        self._known = known
        self._mesh = mesh
        self.functions: Final = Functions(kernel)
        kernel.exports.serve(self.resolve_it, "global", "resolve_it")

    async def ask(self, node: Atom, *arguments: Any) -> Any:
        """Run ``resolve_it(*arguments)`` on a node. Raises BarrelError if that fails."""
        limit = None if node == self._kernel.name else RESOLVE_SECONDS
        return await rpc(self._kernel.spawner, node, "global", "resolve_it", list(arguments), limit)

    async def resolve_it(self, method: Any, name: Any, pid1: Any, pid2: Any) -> Any:
        """``global:resolve_it/4``. Returns the pid that keeps the name, or ``none``."""
        if not (isinstance(pid1, Pid) and isinstance(pid2, Pid)):
            return NONE
        if method in METHODS.values():
            return self._run(method, name, pid1, pid2)
        if method == PYTHON_FUNCTION and is_name(name):
            return await self.functions.decide(name, pid2, pid1) or NONE
        if isinstance(method, (Export, Fun)):
            for node in [pid1.node, *self._known()][:MAX_ASKED]:
                if self._is_erlang(node):
                    try:
                        return await self.ask(node, method, name, pid1, pid2)
                    except BarrelError as error:
                        log.info("global: %s did not run the resolve function of %r: %s", node, name, error)
        log.warning("global: %r has a resolve function that can't run here: random_notify_name is used", name)
        return self._run(method, name, pid1, pid2)

    def _is_erlang(self, node: Atom) -> bool:
        channel = self._kernel.connections.up(node)
        return channel is not None and not channel.is_python

    def _run(self, method: Any, name: Any, pid1: Pid, pid2: Pid) -> Any:
        winners = [pid for pid, other in ((pid1, pid2), (pid2, pid1)) if self.keeps(method, name, pid, other)]
        return winners[0] if winners else NONE

    def keeps(self, method: Any, name: Any, pid: Pid, other: Pid) -> bool:
        """Return whether ``pid`` keeps a name that ``other`` has too. If not, tell or kill it as ``method`` says."""
        if method == METHODS["notify_all_name"]:
            self._tell(pid, (_CONFLICT, name, other))
        elif method != NONE:
            if (pid.node, pid_order(pid)) <= (other.node, pid_order(other)):
                return True
            log.info("global: two processes are called %r, %s keeps the name and %s loses it", name, other, pid)
            if method == METHODS["random_exit_name"]:
                self._kill(pid)
            else:
                self._tell(pid, (_CONFLICT, name))
        return False

    def _reaches(self, node: Atom) -> bool:
        return self._mesh or node == self._kernel.name or self._kernel.connections.up(node) is not None

    def _tell(self, pid: Pid, message: Any) -> None:
        if self._reaches(pid.node):
            self._kernel.runtime.send(None, pid, message)

    def _kill(self, pid: Pid) -> None:
        runtime = self._kernel.runtime
        if self._reaches(pid.node) and pid not in runtime.protected:  # whoever gave them a name
            runtime.send_exit(runtime.pid, pid, KILL)
