"""An *exchange* holds the channels and groups of one OS process. It is a process, and runs on the node's event loop.

Everything travels by publish/subscribe, so the messages of one sender keep their order across channels and groups.

- A *specific* channel has the token of its exchange in its name. That exchange holds its messages, and subscribes to
  its groups.
- A *normal* channel has any readers. A message goes to one exchange with a reader, or else waits at its sender. The
  sender of a group's message serves such members itself, because several exchanges may have added them.

Process groups tell which exchanges exist, which read a normal channel, and which have added it to a group. They
still list a killed exchange until its lease ends, so a sender asks a reader before it hands a message over.

An exchange never waits for a reader, because that would hold up its other channels. Senders ask, and wait themselves.
The answer to an unknown request is True, so each question is put in such a way that True lets the sender go on.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import re
import secrets
import threading
import time
from typing import Any, Final, Literal

from barrel_p2p import Node, Pid, monitor, receive, self_pid, send, send_after, spawn
from barrel_p2p.contrib.inboxes import Inboxes

log = logging.getLogger("barrel_p2p.contrib")

SCOPE: Final = "barrel_p2p_exchanges"
ANSWER_S: Final = 2.0  # for which a sender waits for an exchange that hangs; the request is still delivered
RETRY_S: Final = 0.01  # between two questions about a full channel
_SPECIFIC: Final = re.compile(r"\.([0-9a-f]{24})!")


def token_in(channel: str) -> str | None:
    """The token of a specific channel. None for a normal one."""
    match = _SPECIFIC.search(channel)
    return match and match[1]


class Exchange:
    """Spawn ``run``, and await ``started``.

    Args:
        prefix: Separates exchanges that share a cluster.
        group_expiry: Seconds for which a channel stays in a group.
        sweep_s: Time between two searches for what has expired.

    Attributes:
        normal_members: The normal channels of each group, whoever has added them.
    """

    def __init__(self, node: Node, inboxes: Inboxes, prefix: str, group_expiry: float, sweep_s: float) -> None:
        self.node = node
        self.loop = asyncio.get_running_loop()
        self.inboxes = inboxes
        self.token = secrets.token_hex(12)
        self.started = asyncio.Event()
        self.normal_members: dict[str, set[str]] = {}
        self._prefix = prefix
        self._group_expiry = group_expiry
        self._sweep_s = sweep_s
        self._will_sweep = False
        self._members: dict[str, dict[str, float]] = {}  # the specific channels of each group, with their expiry
        self._added: dict[tuple[str, str], float] = {}  # groups with the normal channels that this exchange has added
        # The process groups lag behind the requests, and their late news must not undo these recent discards.
        self._discarded: dict[tuple[str, str], float] = {}
        self._reading: dict[str, float] = {}  # normal channels, with the time of the latest ``receive``
        self._silent: set[Pid] = set()  # Nobody waits for these exchanges, until they answer again.
        self._dropped = 0
        self.leaving = threading.Lock()  # of the thread that waits for ``leave``
        self.has_left = False

    def topic_of(self, group: str) -> str:
        return f"{self._prefix} group {group}"

    def _address(self, whom: str = "all") -> str:
        """The topic and the process group of all exchanges, or of one by its token or its node."""
        return f"{self._prefix} exchange {whom}"

    # --- requests -----------------------------------------------------------------------------------------------------

    async def send(self, channel: str, message: bytes) -> bool:
        """Wait while the reader makes room. Return False if the channel stays full."""
        while not await self._ask(whom := token_in(channel) or await self._route(channel), "put", channel, message):
            if await self._ask(whom, "is_stuck", channel):
                return False
            await asyncio.sleep(RETRY_S)
        return True

    async def pace(self, group: str) -> None:
        """Wait until all members have room, except those that are stuck."""
        while not await self._ask("all", "keeps_up", group):  # noqa: ASYNC110 - the readers are in other processes
            await asyncio.sleep(RETRY_S)

    async def change_group(self, how: Literal["add", "discard"], group: str, channel: str) -> None:
        await self._ask(token_in(channel) or "all", how, group, channel)

    async def flush(self) -> None:
        await self._ask("all", "flush")

    async def send_to_normal_members(self, group: str, message: bytes) -> None:
        for channel in list(self.normal_members.get(group, ())):
            if not await self.send(channel, message):
                self._dropped += 1

    async def leave(self) -> None:
        """Give the unread messages of normal channels to an exchange that stays."""
        self.has_left = True
        self._reading.clear()
        for channel in self._unclaimed():
            heir = await self._find((self._prefix, "reads", channel)) or await self._find(self._address())
            messages = self.inboxes.take_all(channel)
            if lost := sum([not (heir and await self._ask(heir, "put", channel, each)) for each in messages]):
                log.warning("%d messages for the channel %s are lost: no other process can take them", lost, channel)

    def record_reader(self, channel: str) -> None:
        if channel not in self._reading:
            self.node.groups.join((self._prefix, "reads", channel), self._pid, scope=SCOPE)
        self._reading[channel] = time.monotonic()

    def forget_reader(self, channel: str) -> None:
        if not self.inboxes.has_reader(channel) and self._reading.pop(channel, None) is not None:
            self.node.groups.leave((self._prefix, "reads", channel), self._pid, scope=SCOPE)

    def _unclaimed(self) -> list[str]:
        """The normal channels whose messages wait here for a reader."""
        return [each for each in self.inboxes.channels() if not token_in(each) and each not in self._reading]

    async def _route(self, channel: str) -> str:
        """Return the node of a reader, or else this node. The reader first gets the messages that have waited here."""
        reader = await self._find((self._prefix, "reads", channel))
        if reader is not None and channel not in self._reading:
            for message in self.inboxes.take_all(channel):
                self.node.pubsub.broadcast(self._address(reader), (None, "put", channel, message))
        return reader or self.node.name

    async def _find(self, process_group: Any) -> str | None:
        """Return the node of an exchange that confirms that it is in a process group."""
        members = list(set(self.node.groups.members(process_group, scope=SCOPE)) - self._silent)
        for pid in random.sample(members, len(members)):
            async with self.node.process() as requester:
                send(pid, (requester, "is_in", process_group))
                if any(await self._answers({pid})):
                    return pid.node
        return None

    async def _ask(self, whom: str, *request: Any) -> bool:
        """Wait for the answers of the exchanges that are known to live. Return False if one has refused."""
        async with self.node.process() as requester:
            awaited = set(self.node.groups.members(self._address(whom), scope=SCOPE)) - self._silent
            self.node.pubsub.broadcast(self._address(whom), (requester, *request))
            return all(await self._answers(awaited))

    async def _answers(self, awaited: set[Pid]) -> list[bool]:
        answers = []
        for pid in awaited:
            monitor(pid)
        with contextlib.suppress(TimeoutError):
            while awaited:
                match await receive(timeout=ANSWER_S):
                    case (pid, answer):
                        answers.append(answer)
                        awaited.discard(pid)
                    case ("DOWN", _, _, pid, _):
                        awaited.discard(pid)
        self._silent |= awaited
        for pid in awaited:
            send(pid, (self._pid, "ping"))
        return answers

    # --- the process --------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        self._pid = self_pid()
        changes, groups = self.node.groups.monitor_scope(scope=SCOPE)
        for group, _ in groups:
            self._changed(group)
        for address in map(self._address, ("all", self.token, self.node.name)):
            self.node.pubsub.subscribe(address)
            self.node.groups.join(address, scope=SCOPE)
        self.started.set()
        while True:
            match await receive():
                case (str(group), bytes(message)):
                    now = time.monotonic()
                    members = [channel for channel, end in self._members.get(group, {}).items() if end > now]
                    self._dropped += self.inboxes.put(members, message)
                case (Pid() as pid, True):  # the answer to a ping
                    self._trust({pid})
                case (Pid() as requester, *request):
                    send(requester, (self._pid, self._serve(request, requester)))
                case (None, *request):
                    self._dropped += not self._serve(request, None)
                case (reference, _, group, _) if reference == changes:
                    self._changed(group)
                case "sweep":
                    self._will_sweep = False
                    if not self._sweep():
                        continue
            if not self._will_sweep:
                self._will_sweep = True
                send_after(self._sweep_s, self._pid, "sweep")

    def _trust(self, exchanges: set[Pid]) -> None:
        self._silent -= exchanges
        for channel in self._unclaimed():
            spawn(self._route, channel)

    def _serve(self, request: list[Any], requester: Pid | None) -> bool:
        match request:
            case ["put", str(channel), bytes(message)]:
                is_full = self.inboxes.put([channel], message, can_retry=requester is not None)
                self._changed((self._prefix, "reads", channel))  # since the sender has asked, perhaps
                return not is_full
            case ["is_stuck", str(channel)]:
                return self.inboxes.is_stuck(channel)
            case ["keeps_up", str(group)]:
                return not any(map(self.inboxes.is_behind, self._members.get(group, ())))
            case ["is_in", process_group]:
                return not self.has_left and self._pid in self.node.groups.members(process_group, scope=SCOPE)
            case ["add", str(group), str(channel)] if token_in(channel):
                self._members.setdefault(group, {})[channel] = time.monotonic() + self._group_expiry
                self.node.pubsub.subscribe(self.topic_of(group))
            case ["add", str(group), str(channel)]:
                self._discarded.pop((group, channel), None)
                self.normal_members.setdefault(group, set()).add(channel)
                if requester is not None and requester.node == self.node.name:
                    if (group, channel) not in self._added:
                        self.node.groups.join((self._prefix, "added", group, channel), scope=SCOPE)
                    self._added[group, channel] = time.monotonic() + self._group_expiry
            case ["discard", str(group), str(channel)]:
                self._discard(group, channel)
            case ["flush"]:
                self._flush()
        return True

    def _changed(self, process_group: Any) -> None:
        has_members = bool(self.node.groups.members(process_group, scope=SCOPE))
        match process_group:
            case (self._prefix, "reads", str(channel)) if has_members and channel not in self._reading:
                if channel in self.inboxes.channels():
                    spawn(self._route, channel)
            case (self._prefix, "added", str(group), str(channel)) if not has_members:
                self._forget_normal(group, channel)
            case (self._prefix, "added", str(group), str(channel)) if (group, channel) not in self._discarded:
                self.normal_members.setdefault(group, set()).add(channel)

    # --- forgetting ---------------------------------------------------------------------------------------------------

    def _memberships(self) -> list[tuple[str, str, float]]:
        specific = [(group, *member) for group, members in self._members.items() for member in members.items()]
        return specific + [(*key, end) for key, end in self._added.items()]

    def _flush(self) -> None:
        self.inboxes.clear()
        normal = [(group, channel) for group, channels in self.normal_members.items() for channel in channels]
        own = [(group, channel) for group, channel, _ in self._memberships()]
        for group, channel in normal + own:
            self._discard(group, channel)

    def _discard(self, group: str, channel: str) -> None:
        if not token_in(channel):
            self._discarded[group, channel] = time.monotonic()
        self._remove(group, channel)
        self._forget_normal(group, channel)

    def _remove(self, group: str, channel: str) -> None:
        if self._added.pop((group, channel), None) is not None:
            self.node.groups.leave((self._prefix, "added", group, channel), scope=SCOPE)
        elif self._members.get(group, {}).pop(channel, None) is not None and not self._members[group]:
            del self._members[group]
            self.node.pubsub.unsubscribe(self.topic_of(group))

    def _forget_normal(self, group: str, channel: str) -> None:
        self.normal_members.get(group, set()).discard(channel)
        if not self.normal_members.get(group):
            self.normal_members.pop(group, None)

    def _sweep(self) -> bool:
        """Return whether something is left that can expire."""
        now = time.monotonic()
        for group, channel, end in self._memberships():
            if end <= now:
                self._remove(group, channel)
        for channel, read_at in list(self._reading.items()):
            if now - read_at >= self._sweep_s:
                self.forget_reader(channel)
        self._discarded = {key: at for key, at in self._discarded.items() if now - at < self._sweep_s}
        self._trust(self._silent)  # a ping ends with its connection
        if self._dropped:
            text = "%d messages of %s were dropped, because their channels were full: their readers are slow or gone"
            log.warning(text, self._dropped, self._prefix)
            self._dropped = 0
        return self.inboxes.drop_expired() or bool(self._members or self._added or self._reading or self._discarded)
