"""The process that holds the channels and groups of one OS process. All its methods run on the node's event loop.

Everything travels by publish/subscribe, so the messages of one sender keep their order across channels and groups.

- A *specific* channel has the token of its exchange in its name. That exchange holds its messages, and subscribes to
  its groups.
- A *normal* channel has any readers. A message goes to one exchange with a reader, or else waits at its sender. The
  sender of a group's message serves such members itself, because several exchanges may have added them.

Process groups tell which exchanges exist, which read a normal channel, and which have added it to a group.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import re
import secrets
import time
from typing import Any, Final

from barrel_p2p import Node, Pid, monitor, receive, self_pid, send, send_after
from barrel_p2p.contrib.inboxes import Inboxes

log = logging.getLogger("barrel_p2p.contrib")

SCOPE: Final = "barrel_p2p_exchanges"
ANSWER_S: Final = 2.0  # for which a sender waits for an exchange that hangs; the request is still delivered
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
        self._reading: dict[str, float] = {}  # normal channels, with the time of the latest ``receive``
        self._dropped = 0

    def topic_of(self, group: str) -> str:
        return f"{self._prefix} group {group}"

    def _address(self, whom: str = "all") -> str:
        """The topic and the process group of all exchanges, or of one by its token or its node."""
        return f"{self._prefix} exchange {whom}"

    # --- requests -----------------------------------------------------------------------------------------------------

    async def send(self, channel: str, message: bytes) -> bool:
        """Return False if the channel is full."""
        return await self._ask(token_in(channel) or self._some_reader(channel), "put", channel, message)

    async def add(self, group: str, channel: str) -> None:
        await self._ask(token_in(channel) or "all", "add", group, channel)

    async def discard(self, group: str, channel: str) -> None:
        await self._ask(token_in(channel) or "all", "discard", group, channel)

    async def flush(self) -> None:
        await self._ask("all", "flush")

    def send_to_normal_members(self, group: str, message: bytes) -> None:
        for channel in self.normal_members.get(group, ()):
            self._pass_on(channel, message)

    def note_reader(self, channel: str) -> None:
        if channel not in self._reading:
            self.node.groups.join((self._prefix, "reads", channel), self._pid, scope=SCOPE)
        self._reading[channel] = time.monotonic()

    def _some_reader(self, channel: str) -> str:
        readers = self.node.groups.members((self._prefix, "reads", channel), scope=SCOPE)
        return random.choice(readers).node if readers else self.node.name

    def _pass_on(self, channel: str, message: bytes) -> None:
        self.node.pubsub.broadcast(self._address(self._some_reader(channel)), (None, "put", channel, message))

    async def _ask(self, whom: str, *request: Any) -> bool:
        """Wait for the answers of the exchanges that are known to live. Return False if one has refused."""
        async with self.node.process() as asker:
            awaited = set(self.node.groups.members(self._address(whom), scope=SCOPE))
            for pid in awaited:
                monitor(pid)
            self.node.pubsub.broadcast(self._address(whom), (asker, *request))
            with contextlib.suppress(TimeoutError):
                while awaited:
                    match await receive(timeout=ANSWER_S):
                        case (_, False):
                            return False
                        case (pid, True) | ("DOWN", _, _, pid, _):
                            awaited.discard(pid)
        return True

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
                case (Pid() as asker, *request):
                    send(asker, (self._pid, self._serve(request, is_own=asker.node == self.node.name)))
                case (None, *request):
                    self._dropped += not self._serve(request, is_own=False)
                case (reference, _, group, _) if reference == changes:
                    self._changed(group)
                case "sweep":
                    self._will_sweep = False
                    if not self._sweep():
                        continue
            if not self._will_sweep:
                self._will_sweep = True
                send_after(self._sweep_s, self._pid, "sweep")

    def _serve(self, request: list[Any], *, is_own: bool) -> bool:
        match request:
            case ["put", str(channel), bytes(message)]:
                return not self.inboxes.put([channel], message)
            case ["add", str(group), str(channel)] if token_in(channel):
                self._members.setdefault(group, {})[channel] = time.monotonic() + self._group_expiry
                self.node.pubsub.subscribe(self.topic_of(group))
            case ["add", str(group), str(channel)]:
                self.normal_members.setdefault(group, set()).add(channel)
                if is_own:
                    if (group, channel) not in self._added:
                        self.node.groups.join((self._prefix, "added", group, channel), scope=SCOPE)
                    self._added[group, channel] = time.monotonic() + self._group_expiry
            case ["discard", str(group), str(channel)]:
                self._remove(group, channel)
                self._forget_normal(group, channel)
            case ["flush"]:
                self.inboxes.clear()
                self.normal_members.clear()
                for group, channel, _ in self._memberships():
                    self._remove(group, channel)
        return True

    def _changed(self, process_group: Any) -> None:
        has_members = bool(self.node.groups.members(process_group, scope=SCOPE))
        match process_group:
            case (self._prefix, "reads", str(channel)) if has_members and channel not in self._reading:
                for message in self.inboxes.take_all(channel):
                    self._pass_on(channel, message)
            case (self._prefix, "added", str(group), str(channel)) if has_members:
                self.normal_members.setdefault(group, set()).add(channel)
            case (self._prefix, "added", str(group), str(channel)):
                self._forget_normal(group, channel)

    # --- forgetting ---------------------------------------------------------------------------------------------------

    def _memberships(self) -> list[tuple[str, str, float]]:
        specific = [(group, *member) for group, members in self._members.items() for member in members.items()]
        return specific + [(*key, end) for key, end in self._added.items()]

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
            if now - read_at >= self._sweep_s and not self.inboxes.has_reader(channel):
                del self._reading[channel]
                self.node.groups.leave((self._prefix, "reads", channel), scope=SCOPE)
        if self._dropped:
            text = "%d messages of %s were dropped, because their channels were full: their readers are slow or gone"
            log.warning(text, self._dropped, self._prefix)
            self._dropped = 0
        return self.inboxes.drop_expired() or bool(self._members or self._added or self._reading)
