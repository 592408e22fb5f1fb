"""What one host knows of the other hosts. These are opinions: they decide what is proposed, and whom to ask."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from msgspec import Struct

from barrel_p2p.storage.embedded.roster.messages import Hello, Status
from barrel_p2p.storage.embedded.roster.roster import MAX_VOTERS, Roster, Voter
from barrel_p2p.support.bounded import put_newest

SILENT_S: Final = 2.0  # The timeout of a hello, which passes other messages. It allows many round trips.


class _Peer(Struct):
    status: Status
    creation: int
    knows_us: bool


class Peers:
    """The hosts of a kind, this one included.

    Args:
        has_lease: Whether membership counts a node as alive.

    Attributes:
        statuses: Those of this host and of the living hosts that it is connected to, by name.
        names: The names of the same hosts, by voter id.
        lost: The last status and the creation of hosts whose connections have ended.
    """

    def __init__(self, name: str, has_lease: Callable[[str], bool]) -> None:
        self._name = name
        self._has_lease = has_lease
        self._hosts: dict[str, float] = {}  # that membership knows, and since when, until the next ``set_hosts``
        self._connected: dict[str, _Peer] = {}  # until ``reset``
        # An entry stays until the answer comes, or the node is no host any more.
        self._asked: dict[str, float] = {}  # since when a hello is unanswered
        self.statuses: dict[str, Status] = {}  # until the next ``refresh``
        self.names: dict[int, str] = {}
        self.lost: dict[str, _Peer] = {}  # until its disk is heard of again, or ``MAX_VOTERS`` others have followed

    def set_hosts(self, hosts: Collection[str], now: float) -> None:
        self._hosts = {name: self._hosts.get(name, now) for name in sorted(hosts) if name != self._name}
        self._asked = {name: at for name, at in self._asked.items() if name in self._hosts or name in self._connected}

    def heard(self, name: str, creation: int, hello: Hello) -> bool:
        """Take in a hello. Return whether it is the first one on this connection."""
        is_new = name not in self._connected
        if is_new and len(self._connected) >= 2 * MAX_VOTERS:
            return False
        self._connected[name] = _Peer(hello.status, creation, hello.knows_you)
        self._asked.pop(name, None)
        self.lost = {other: peer for other, peer in self.lost.items() if peer.status.voter_id != hello.status.voter_id}
        return is_new

    def reset(self, name: str) -> None:
        """A connection has begun or ended."""
        self.lost.pop(name, None)
        peer = self._connected.pop(name, None)
        if peer is not None and peer.knows_us:
            put_newest(self.lost, name, peer, MAX_VOTERS)

    def asked(self, name: str, now: float) -> None:
        self._asked.setdefault(name, now)

    def refresh(self, own: Status) -> None:
        self.statuses = {self._name: own}
        for name, peer in self._connected.items():
            if name in self._hosts or self._has_lease(name):
                self.statuses[name] = peer.status
        self.names = {status.voter_id: name for name, status in reversed(self.statuses.items())}

    def knows(self, name: str) -> bool:
        return name in self._hosts or name in self._connected or name in self.lost

    def is_connected(self, name: str) -> bool:
        return name in self._connected

    def connected(self) -> list[str]:
        return list(self._connected)

    def unheard(self) -> dict[str, float]:
        """The living hosts whose status is unknown, and since when they are known to live."""
        return {name: since for name, since in self._hosts.items() if name not in self._connected}

    def is_silent(self, name: str, now: float) -> bool:
        return now - self._asked.get(name, now) > SILENT_S

    def status_of(self, voter_id: int) -> Status | None:
        name = self.names.get(voter_id)
        return None if name is None else self.statuses[name]

    def is_alive(self, voter: Voter) -> bool:
        """A voter behind a broken path is alive. One whose host has come back with another disk is not."""
        return voter.voter_id in self.names or (voter.name in self._hosts and voter.name not in self._connected)

    def has_other_disk(self, voter: Voter) -> bool:
        """Whether the host of a voter has come back as another voter, so that nobody should wait for the old one."""
        return voter.voter_id not in self.names and voter.name in self.statuses

    def living(self, roster: Roster) -> set[int]:
        return {voter.voter_id for voter in roster.voters() if self.is_alive(voter)}

    def in_step(self, roster: Roster) -> dict[int, Status]:
        """The statuses of the hosts that know this step of the roster, by voter id."""
        statuses = {voter_id: self.statuses.get(name) for voter_id, name in self.names.copy().items()}
        return {voter_id: status for voter_id, status in statuses.items() if status and status.roster == roster}
