"""Reports the kinds that have saved states, but no living host. Their reminders wait, and no caller may notice.

A node can't tell a kind that was renamed by mistake from one that was retired, and it remembers both for ever. So the
report of a former host lasts until an operator removes the kind's file from its disk. Any other node reports only a
kind whose last host it has seen go, and only for a while.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final

from msgspec import Struct

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.storage.embedded.driver import file_name
from barrel_p2p.storage.embedded.known import KnownKinds
from barrel_p2p.storage.service import mark_name
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.tasks import Tasks, cancel_and_wait

log = logging.getLogger("barrel_p2p.entities")

SETTLE_S: Final = 5.0  # One check covers all changes of hosts within this time.
REPORT_AFTER_S: Final = 30.0  # A program registers its kinds sooner, and a single host restarts sooner.
KEEP_S: Final = 3600.0  # How long a node without a file of the kind reports it: as long as a lost member.
FOLDER: Final = "entities"


class Absence(Struct):
    """A kind that has no living host.

    ``file`` is the kind's file on this node's disk, if it has one.
    """

    kind: str
    since: float
    file: str | None
    is_reported: bool = False

    def text(self) -> str:
        text = "has saved states, but no living host, so its reminders wait. Start its hosts"
        if self.file is None:
            return text
        return f"{text}. If the kind is retired, move {self.file} out of each node's data directory"


class UnhostedKinds:
    """Watches for kinds without a host.

    It has no timer while each kind has a host.
    """

    def __init__(self, context: ServiceContext, known: KnownKinds, has_host: Callable[[str], bool]) -> None:
        self._context = context
        self._known = known
        self._has_host = has_host
        self._files = context.listing.in_folder  # A later one belongs to a kind that this node hosts.
        self._was_hosted: set[str] = set()  # These known kinds have had a host in this incarnation.
        self._absences: dict[str, Absence] = {}  # An entry ends with a new host, or with its file.
        self._timers = Timers(context)
        self._tasks = Tasks(context.runtime.loop)

    def start(self) -> None:
        self.hosts_changed()

    def hosts_changed(self) -> None:
        if not self._context.is_client:
            self._timers.ensure("check", SETTLE_S, self._check)

    def listed(self) -> list[Absence]:
        oldest = self._context.now() - KEEP_S
        reported = [each for each in self._absences.values() if each.is_reported and not self._has_host(each.kind)]
        return [each for each in reported if each.file is not None or each.since >= oldest]

    async def stop(self) -> None:
        self._timers.close()
        await cancel_and_wait(*self._tasks)

    def _check(self) -> None:
        now = self._context.now()
        absences = {}
        for kind, file in self._saved_kinds().items():
            if self._has_host(kind):
                self._was_hosted.add(kind)
            elif file is not None or kind in self._was_hosted:
                absences[kind] = self._absences.get(kind) or Absence(kind, now, file)
                absences[kind].file = file
        self._absences = absences
        for absence in absences.values():
            if not absence.is_reported and now - absence.since >= REPORT_AFTER_S:
                self._report(absence)
        if self._known.is_loading or not all(each.is_reported for each in absences.values()):
            self.hosts_changed()
        elif any(each.file is not None for each in absences.values()):
            self._timers.ensure("files", REPORT_AFTER_S, self._check_disk)

    def _saved_kinds(self) -> dict[str, str | None]:
        """Each kind with its file. Only its mark tells of a kind in a database."""
        files = {f"{FOLDER}/{name}" for name in self._files}
        kinds = {kind: file_name(kind) if file_name(kind) in files else None for kind in self._known.kinds()}
        for name in self._files:
            kind = name.rpartition(".")[0]
            if mark_name(kind) in files:
                kinds[kind] = mark_name(kind)
        return kinds

    def _report(self, absence: Absence) -> None:
        absence.is_reported = True
        text = "the kind %r %s. A renamed class must keep its former `kind`"
        log.warning(text, absence.kind, absence.text(), extra={"kind": absence.kind})

    def _check_disk(self) -> None:
        if not self._tasks:
            self._tasks.start(self._list_and_check())

    async def _list_and_check(self) -> None:
        with closing(self._context.disk.worker()) as worker:
            await worker.run(self._list_files)
        self._check()

    def _list_files(self) -> None:
        with suppress(OSError):  # The stores report a disk that fails.
            self._files = self._context.disk.names(FOLDER)
