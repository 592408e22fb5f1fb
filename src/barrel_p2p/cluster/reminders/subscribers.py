"""The work for the reminders that have no function: they go into the mailboxes of subscribers.

The owner of a key (``cluster.placement``) fires its reminder, as in the Erlang library. If no process listens on the
owner, the owner asks a node that has such a process. While nobody listens anywhere, the reminder waits. A reminder
that a subscriber has not read when it ends is set again.
"""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Sequence
from functools import partial
from itertools import islice
from typing import Any, Final

from barrel_p2p.cluster.placement.rendezvous import owners
from barrel_p2p.cluster.reminders.copy import Copy
from barrel_p2p.cluster.reminders.kinds import OURS, is_parked, token
from barrel_p2p.cluster.reminders.runs import BACKOFF, PER_TURN, Job
from barrel_p2p.cluster.reminders.work import Work
from barrel_p2p.distribution.channel import Channel
from barrel_p2p.errors import DecodeError
from barrel_p2p.process.process import DEAD, Process
from barrel_p2p.process.subscribers import Subscribers
from barrel_p2p.registry.service import RegistryService
from barrel_p2p.replication.entry import Entry
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.stored import copy_held
from barrel_p2p.term.types import Atom

KIND: Final = f"{OURS}subscribers"
LISTENERS: Final = Atom("barrel_p2p_reminders")  # the service that nodes offer while a process listens there
EVENT: Final = Atom("barrel_p2p_reminder")
FIRE: Final = Atom("fire")  # {fire, Key, Token} goes from the owner to the name ``LISTENERS``
ANSWER_S: Final = 5.0  # for a node that was asked to fire; its removal takes about as long as a broadcast
SPARE: Final = 100  # reminders that have been read, and are remembered beside those that have not


class _Mailbox(deque[Any]):
    """The runtime clears the mailbox of a dead process before its monitors fire. This one keeps the messages."""

    left: Sequence[Any] = ()

    def clear(self) -> None:
        self.left = list(self)
        super().clear()


class Delivery(Work):
    """The subscribers of this node. ``is_for_function`` tells which keys they must not get."""

    def __init__(self, copy: Copy, registry: RegistryService, is_for_function: Callable[[Any], bool]) -> None:
        super().__init__(copy, KIND)
        self._registry = registry
        self._is_for_function = is_for_function
        self.subscribers = Subscribers()
        self._draining = self._stopped = False
        self.has_fired = False
        self.is_paused = False  # The owner of a key may have no pause, and asks again later.
        self._watched: dict[Process, _Mailbox] = {}  # also after ``unsubscribe``, which leaves the messages there
        self._sent: dict[Hashable, tuple[Any, Entry]] = {}  # the latest message of each key
        self._unread: dict[Hashable, Entry] = {}  # that are yet to be set again
        self._context.serve(LISTENERS, self._received)

    def subscribe(self, process: Process) -> None:
        runtime = self._context.runtime
        self.subscribers.add(process)
        if process not in self._watched and process.status != DEAD:
            process.mailbox = self._watched[process] = _Mailbox(process.mailbox)
            runtime.monitor(runtime.pid, partial(self._ended, process), process.pid, runtime.reference())
        if self._listens() and self._context.name not in self.listeners():
            self._registry.register(LISTENERS, runtime.names["net_kernel"].pid, {})  # it lives as long as the node

    def unsubscribe(self, process: Process) -> None:
        self.subscribers.remove(process)
        if not self._listens():
            self._registry.unregister(LISTENERS)

    def listeners(self) -> list[Atom]:
        """The nodes where a process listens."""
        nodes = [service.node for service in self._registry.lookup(LISTENERS)]
        return [node for node in nodes if node != self._context.name or self._listens()]

    def _listens(self) -> bool:
        return self.subscribers.any() and not self._draining

    def drain(self) -> None:
        self._draining = True
        self._registry.unregister(LISTENERS)

    async def close(self) -> None:
        """Treat all processes as ended. The process that stops the node outlives it."""
        self._stopped = True
        self._context.serve(LISTENERS, None)
        for process in list(self._watched):
            self._ended(process, None)
        while self._unread:
            self._set_again()
            await self._context.sleep(0)

    # --- firing -------------------------------------------------------------------------------------------------------

    def job(self, index: Hashable) -> Job | None:
        entry = self._copy.find(index)
        if entry is None or is_parked(entry):
            return None
        return Job(KIND, entry.index, self._copy.partition_of(entry), entry.value[0], token(entry))

    def begin(self, index: Hashable) -> float | None:
        entry, listeners = self._copy.find(index), self.listeners()
        assert entry is not None
        if self._is_for_function(entry.key):  # a node with the function will park it
            return BACKOFF.longest
        if self._listens():
            return None if self._fire(entry) else BACKOFF.longest
        for node in owners(listeners, self._copy.partition_of(entry), 1):
            self._context.send(node, LISTENERS, (FIRE, entry.key, token(entry)), dial=True)
        return ANSWER_S

    def _received(self, channel: Channel, term: Any) -> None:
        """If the reminder is not here yet, the owner asks again."""
        match term:
            case (Atom() as what, key, int() as number) if what == FIRE and self._listens() and not self.is_paused:
                with contextlib.suppress(ValueError, RecursionError):  # no node has such a key
                    entry = self._copy.find(term_key(key))
                    if entry is not None and token(entry) == number and not self._is_for_function(entry.key):
                        self._fire(entry)

    def _fire(self, entry: Entry) -> bool:
        """Return whether the subscribers have got the reminder. Otherwise it stays stored."""
        try:
            message = (EVENT, *copy_held(self._context.codec, (entry.key, entry.value[1])), token(entry))
        except DecodeError as error:
            self._context.runtime.once.warning("a reminder waits, because this node %s", str(error), cause=str(error))
            return False
        if len(self._sent) > 2 * sum(map(len, self._watched.values())) + SPARE:
            self._sent = self._sent_among(message for mailbox in self._watched.values() for message in mailbox)
        self._sent[entry.index] = (message, entry)
        self.subscribers.tell(message)
        self.has_fired = True
        self._copy.begun.add(entry)
        self._copy.remove_fired(entry)
        return True

    # --- reminders that nobody has read -------------------------------------------------------------------------------

    def forget(self, index: Hashable) -> None:
        """The reminder of a key must not fire again, even if its message stays unread."""
        self._sent.pop(index, None)
        self._unread.pop(index, None)

    def _ended(self, process: Process, reason: Any) -> None:
        self.unsubscribe(process)
        mailbox = self._watched.pop(process, None)
        if mailbox is not None and (messages := mailbox.left if process.status == DEAD else mailbox):
            if not self._unread and not self._stopped:
                self._context.call_soon(self._set_again)
            for index in self._sent_among(messages):
                self._unread[index] = self._sent.pop(index)[1]
            mailbox.left = ()

    def _set_again(self) -> None:
        """Each keeps its value, and so its time and its token."""
        for index in list(islice(self._unread, PER_TURN)):
            self._copy.set_again(self._unread.pop(index))
        if self._unread and not self._stopped:
            self._context.call_soon(self._set_again)

    def _sent_among(self, messages: Iterable[Any]) -> dict[Hashable, tuple[Any, Entry]]:
        found = set(map(id, messages))
        return {index: sent for index, sent in self._sent.items() if id(sent[0]) in found}
