"""Lets all reminders of this node wait while a backup or a restore runs.

A pause is a lease, which its command renews. So it ends by itself if the command dies. The command relies on a pause
only if this incarnation of the node has had it without a gap. It also learns of each node that has become able to run
reminders meanwhile, because such a node needs a pause too.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from msgspec import Struct

from barrel_p2p.cluster.reminders.service import RemindersService
from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.arbiter_events import DownReason
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.admin import wire
from barrel_p2p.entities.hosting.driver import HostDriver
from barrel_p2p.errors import Refused
from barrel_p2p.registry.service import RegistryService
from barrel_p2p.registry.state import ServiceChange
from barrel_p2p.support.clock import Timers
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.reminders")

LEASE_S: Final = 20.0  # Twice the default lease of a node, so a busy node or command keeps its pause.


class _Pause(Struct):
    """``runners`` are all that this node has seen since the pause began. ``kinds`` have been paused."""

    token: int
    is_restore: bool
    runners: set[str]
    kinds: set[str] = set()

    @property
    def work(self) -> str:
        return "restore" if self.is_restore else "backup"


class Pauses(PeerListener):
    """The pauses that commands have asked of this node.

    Several backups can run at a time, but a restore runs alone.

    Args:
        runners: Returns the nodes that may run reminders now.
    """

    def __init__(
        self,
        context: ServiceContext,
        registry: RegistryService,
        hosts: Mapping[str, HostDriver],
        reminders: RemindersService,
        runners: Callable[[], set[str]],
    ) -> None:
        self._context = context
        self._hosts = hosts
        self._reminders = reminders
        self._runners = runners
        self._pauses: dict[Atom, _Pause] = {}  # by command, until its lease ends
        self._timers = Timers(context)
        context.listen(self)
        registry.watch_internal(self._services_changed)

    def stop(self) -> None:
        self._timers.close()
        self._pauses.clear()

    def pause(self, requester: Atom, request: wire.Pause) -> wire.Result:
        pause = self._pauses.get(requester)
        if pause is None or pause.token != request.token:
            pause = self._begin(requester, request)
        self._timers.start(requester, LEASE_S, self._give_up, requester)
        runner = self._reminders.runner
        hosts = self._hosts.values()
        new_hosts = [host for host in hosts if host.kind not in pause.kinds]
        has_begun = runner.has_begun and not request.renews
        runner.pause()
        for host in new_hosts:
            has_begun |= host.health.has_run_reminders or bool(host.reminders.running())
            host.pause.begin(is_restore=pause.is_restore)
            pause.kinds.add(host.kind)
        if any(host.pause.is_broken for host in hosts):
            raise Refused(f"{self._context.name} has had to end an entity whose reminder was running")
        running = runner.count_running() + sum(host.pause.count_awaited() for host in hosts)
        return wire.Result(count=running, found=has_begun, names=tuple(sorted(pause.runners)))

    def _begin(self, requester: Atom, request: wire.Pause) -> _Pause:
        """Two commands never have one name at a time, so a new pause replaces an earlier one under that name."""
        if request.renews:
            raise Refused(f"{self._context.name} has restarted, or has lost contact with this command")
        for other, pause in self._pauses.items():
            if other != requester and (pause.is_restore or request.is_restore):
                raise Refused(f"{other} runs a {pause.work} in this cluster: try again when it has ended")
        pause = self._pauses[requester] = _Pause(request.token, request.is_restore, self._runners())
        if request.is_restore:
            self._reminders.copy.begun.clear()  # A restored reminder is no late retry of its first write.
        log.info("the reminders of %s wait for a %s of %s", self._context.name, pause.work, requester)
        return pause

    def resume(self, requester: Atom, token: int) -> None:
        if requester in self._pauses and self._pauses[requester].token == token:
            self._end(requester)

    def peer_down(self, channel: Channel, reason: DownReason, *, lost: bool) -> None:
        if lost and channel.name in self._pauses:
            self._give_up(channel.name)

    def _give_up(self, requester: Atom) -> None:
        text = "the reminders of %s no longer wait for the %s of %s, because that command has died or is out of reach"
        log.warning(text, self._context.name, self._pauses[requester].work, requester)
        self._end(requester)

    def _end(self, requester: Atom) -> None:
        del self._pauses[requester]
        self._timers.cancel(requester)
        if not self._pauses:
            self._reminders.runner.resume()
            for host in self._hosts.values():
                host.pause.end()

    def _services_changed(self, changes: Sequence[ServiceChange]) -> None:
        for pause in self._pauses.values():
            pause.runners |= self._runners()
