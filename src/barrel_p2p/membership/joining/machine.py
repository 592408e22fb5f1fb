"""Joins a cluster: a node that starts dials its contacts, until all that answer are in the same cluster as the node.

The overlay joins through one contact. If all nodes start together, pairs find each other, and several clusters form.
So this machine dials each contact that has no lease here. A contact that answers and still has no lease is in another
cluster, and becomes a neighbour. Only leases and the overlay's own messages are used, so contacts need no feature.

A node listens before it dials. Of two contacts that can reach each other, the later one therefore finds the earlier
one. That is why a closed port doesn't hold a node up, and two such contacts are never both ready apart.

==================  ==============================  ========================================
a contact           a node that has met a member    a node that is alone
==================  ==============================  ========================================
is a member         doesn't wait
answers or is busy  waits                           waits
has a closed port   waits for ``GRACE``             waits for ``GRACE`` if it is a contact
                                                    itself, else for ever
is silent, refuses  waits for ``GRACE``             waits for ever: the fault may be its own
==================  ==============================  ========================================

A node that is alone also waits while DNS fails for a contact, because a cluster may be behind that name. The answer
that a name has no records holds nobody up.

A *seed* has no contact but itself. It remembers its latest neighbours, and looks for them after a restart. It waits
for one dial of each, whatever the outcome: nobody else could begin the cluster.

An upgraded seed may know its former members only by their pinned keys, its *pins*. Their ports are guesses, so a
failed dial proves nothing. The seed therefore waits, for a limited time, until one of them is a member: either a dial
succeeds, or that node tries its contact again.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from barrel_p2p.membership.joining import events
from barrel_p2p.membership.joining.events import Failure, FormerMember
from barrel_p2p.net.discovery.contacts import can_change
from barrel_p2p.options import Address
from barrel_p2p.support.machine import StartTimer, TableMachine, TimerFired

# Times are in seconds. None of them is measured.
GRACE: Final = 5.0  # How long a node waits for contacts that start at the same time.
FIRST_ROUND: Final = GRACE / 16  # The first retry delay, which then doubles. The overlay has usually joined by then.
MAX_PAUSE: Final = 60.0  # The longest retry interval.
LINK_PAUSE: Final = 0.2  # How long a node waits for a cluster's leases before it asks another contact.
JOIN_TIMEOUT: Final = 8.0  # The timeout for a peer that answers but doesn't become a member.
REMEMBER: Final = 600.0  # How long a ready node looks for missing contacts, and a seed remembers a dead member.
SAVE_DELAY: Final = 1.0  # The delay of a write, so that many joins share it.
MAX_DIALS: Final = 16  # The most concurrent dials.
MAX_FORMER: Final = MAX_DIALS  # The most members that a seed remembers: about three times its neighbours.
MAX_PINNED: Final = 16 * MAX_DIALS  # The most pinned peers that an upgraded seed dials.


class _Contact(Struct):
    """A contact or a former member.

    ``state`` begins as ``unknown``. A failed dial sets its ``Failure``, an answer ``outside``, and a lease ``member``.
    A contact that is still outside after ``JOIN_TIMEOUT`` becomes ``not_joining``. Each round of dials takes the
    ``step`` of a missing contact from ``due`` to ``dialling``, to ``to_link`` if it answers, and to ``done``.
    """

    address: Address | None = None
    state: Literal["unknown", "outside", "not_joining", "member"] | Failure = "unknown"
    step: Literal["due", "dialling", "to_link", "done"] = "done"  # of the present round
    since: float = 0.0  # when it began to answer, or when it failed last
    dialled: bool = False


class Joining(TableMachine[events.Event, events.Action]):
    """Decides whom a node looks for, and when it is ready.

    Args:
        contacts: The option ``contact_nodes``.

    Attributes:
        ready: It stays True when all members are lost, because a survivor must go on with its work.
        unanswered: The ``dns:`` and ``srv:`` contacts whose lookup it waits for.
    """

    def __init__(self, name: str, contacts: Sequence[str], *, rng: Random) -> None:
        super().__init__()
        self._name = name
        self._rng = rng
        self._is_seed = is_seed(name, contacts)
        self._from_dns = can_change(contacts)
        self._configured = [] if self._is_seed else [contact for contact in contacts if contact != name]
        self._met: set[str] = set()  # those of the contacts that have been members
        self._is_contact = False
        self._looked_up = False
        self._is_searching = False  # the first round of dials has begun
        self._left = False
        self._alone = True  # it has never met a member
        self._started = 0.0
        self._contacts: dict[str, _Contact] = {}
        self._remembers = self._is_seed
        self._former: dict[str, FormerMember] = {}  # the latest neighbour last
        self._dead: dict[str, float] = {}  # former members without a lease, and since when; the earliest first
        self._unsaved = False
        self._pinned: frozenset[str] = frozenset()  # while the seed waits for one of them
        self.ready = False
        self.unanswered: tuple[str, ...] = ()

    def handle(self, event: events.Event, *, now: float) -> list[events.Action]:
        actions = super().handle(event, now=now)
        self._dial_due()
        if not self.ready and self._may_be_ready():
            self.ready = True
            actions.append(events.Ready(tuple(self._contacts) if self._alone and not self._is_seed else ()))
        return actions

    @property
    def unsaved(self) -> tuple[FormerMember, ...] | None:
        """What the next ``Save`` will have, if one is to come."""
        return tuple(self._former.values()) if self._unsaved else None

    @property
    def expects_members(self) -> bool:
        """Whether it has other contacts, or remembers a member."""
        return not self._is_seed or bool(self._former)

    @property
    def absent_contacts(self) -> list[str]:
        """The contacts that have never been members: those of the latest lookup, or else those of the option."""
        contacts = dict.fromkeys([*self._configured, *self.unanswered])
        return [str(contact) for contact in contacts if contact not in self._met]

    @property
    def is_alone(self) -> bool:
        """Whether this incarnation has never met a member."""
        return self._alone

    @property
    def met_contacts(self) -> list[str]:
        """The other contacts: those that are members, or have been."""
        return sorted(self._met)

    def _on_started(self, event: events.Started) -> None:
        self._started = self._now
        for member in event.former[-MAX_FORMER:]:
            if self._is_seed and member.name != self._name:
                self._former[member.name] = member
                self._contacts[member.name] = _Contact(member.address)
                self._on_member_down(events.MemberDown(member.name))
        if self._is_seed and event.pinned:
            self._pinned = frozenset(event.pinned)
            for peer in self._rng.sample(event.pinned, min(len(event.pinned), MAX_PINNED)):
                self._contacts[peer] = _Contact()
            self._out.append(StartTimer("pinned", self._now + event.wait))
        if self._contacts or not self._is_seed:
            self._out.append(StartTimer("round", self._now + FIRST_ROUND))

    def _on_moved(self, event: events.Moved) -> None:
        self._left |= event.left
        self._end_wait()
        if self._is_seed or event.left:
            self._remembers = False
            for peer in [*self._contacts, *self._former]:
                self._forget(peer)

    def _on_timer_fired(self, event: TimerFired) -> None:
        if event.timer == "round":
            self._start_round()
        elif event.timer == "link":
            self._link()
        elif event.timer == "forget":
            self._forget_dead()
        elif event.timer == "pinned":
            self._end_wait()
        elif (former := self.unsaved) is not None:
            self._unsaved = False
            self._out.append(events.Save(former))

    # --- readiness ----------------------------------------------------------------------------------------------------

    def _may_be_ready(self) -> bool:
        missing = [contact for contact in self._contacts.values() if contact.state != "member"]
        if any(contact.state in ("unknown", "outside", "busy") for contact in missing):
            return False
        if self._is_seed:
            return not self._pinned
        end = self._started + GRACE
        if any(contact.since < end for contact in missing):
            return False
        if not self._alone:
            return self._looked_up
        if self.unanswered:
            return False
        # DNS may not list the others yet, so a node that finds only itself waits as well.
        bootstraps = self._is_contact and self._now >= end and not self._left
        return bootstraps and all(contact.state == "closed" for contact in missing)

    # --- searching ----------------------------------------------------------------------------------------------------

    def _start_round(self) -> None:
        age = self._now - self._started
        missing = [contact for contact in self._contacts.values() if contact.state != "member"]
        has_searched_enough = age >= REMEMBER or not (missing or self._from_dns)
        if self._left or (self.ready and has_searched_enough and not self.unanswered):
            return  # the overlay goes on looking for contacts, at its own pace
        self._is_searching = True
        for contact in missing:
            if contact.step == "done":
                contact.step = "due"
        if self._from_dns:
            self._out.append(events.LookUp())
        self._out.append(StartTimer("round", self._now + min(age, MAX_PAUSE)))

    def _on_contacts_found(self, event: events.ContactsFound) -> None:
        self._looked_up = True
        if self.ready:  # A later outage of DNS doesn't undo what the node has learnt.
            self.unanswered = tuple(contact for contact in self.unanswered if contact in event.unanswered)
        else:
            self.unanswered = event.unanswered
        if self._is_seed or self._left or not event.peers:  # a lookup that failed says nothing
            return
        self._is_contact = self._name in event.peers
        self._configured = [peer for peer in event.peers if peer != self._name]
        self._met.intersection_update(self._configured)
        for peer in [peer for peer in self._contacts if peer not in event.peers]:
            self._forget(peer)
        for peer in event.peers:
            if peer != self._name and peer not in self._contacts:
                self._contacts[peer] = _Contact(step="due" if self._is_searching else "done")
        for peer in event.members:
            self._on_member_up(events.MemberUp(peer))

    def _dial_due(self) -> None:
        free = MAX_DIALS - sum(contact.step == "dialling" for contact in self._contacts.values())
        due = [peer for peer, contact in self._contacts.items() if contact.step == "due"]
        for peer in sorted(due, key=lambda peer: self._contacts[peer].since)[:free]:
            contact = self._contacts[peer]
            contact.step, contact.dialled = "dialling", True
            self._out.append(events.Dial(peer, contact.address))

    def _on_answered(self, event: events.Answered) -> None:
        contact = self._contacts.get(event.peer)
        if contact is None or contact.state == "member":
            return
        if contact.state == "outside" and self._now - contact.since >= JOIN_TIMEOUT:
            contact.state, contact.since = "not_joining", self._now  # it may have called ``leave``
        elif contact.state not in ("outside", "not_joining"):
            contact.state, contact.since = "outside", self._now
        if self._is_seed and contact.state == "not_joining":
            self._forget(event.peer)
        elif self._is_searching:
            contact.step = "to_link"
            self._wake_at("link", self._now + LINK_PAUSE)

    def _on_dial_failed(self, event: events.DialFailed) -> None:
        contact = self._contacts.get(event.peer)
        if contact is None or contact.state == "member":
            return
        contact.state, contact.since, contact.step = event.failure, self._now, "done"
        if self._is_seed and not self._pinned and event.failure in ("closed", "refuses"):
            self._forget(event.peer)  # its next incarnation finds the seed by itself

    def _link(self) -> None:
        """Ask one peer at a time. A link may cost another node its place, and one link merges two clusters."""
        self._wakes.pop("link", None)
        peers = [peer for peer, contact in self._contacts.items() if contact.step == "to_link"]
        if peers:
            peer = self._rng.choice(peers)
            self._contacts[peer].step = "done"
            self._out.append(events.Link(peer))
            self._wake_at("link", self._now + LINK_PAUSE)

    def _on_member_up(self, event: events.MemberUp) -> None:
        self._alone = False
        if event.peer in self._configured:
            self._met.add(event.peer)
        self._dead.pop(event.peer, None)
        self._record_goodbye(event.peer, has_said_goodbye=False)
        contact = self._contacts.get(event.peer)
        if contact is not None and contact.state != "member":
            contact.state, contact.step = "member", "done"
            if contact.dialled:
                self._out.append(events.Release(event.peer))
        if event.peer in self._pinned:
            self._end_wait()

    # --- the memory of a seed -----------------------------------------------------------------------------------------

    def _end_wait(self) -> None:
        """Go on with no more pins than a seed has former members, and save, so that the next start doesn't wait."""
        if not self._pinned:
            return
        self._pinned = frozenset()
        self._save_soon()
        hopeful = [peer for peer, each in self._contacts.items() if each.state not in ("member", "closed", "refuses")]
        hopeful.sort(key=lambda peer: self._contacts[peer].state not in ("outside", "busy"))
        kept = set(hopeful[:MAX_FORMER])
        for peer, contact in list(self._contacts.items()):
            if contact.state != "member" and peer not in kept and peer not in self._former:
                self._forget(peer)

    def _on_neighbour_up(self, event: events.NeighbourUp) -> None:
        if not self._remembers:
            return
        member = event.member
        if self._former.pop(member.name, None) != member:
            self._save_soon()
        self._former[member.name] = member
        if len(self._former) > MAX_FORMER:
            self._forget(next(iter(self._dead or self._former)))

    def _on_member_down(self, event: events.MemberDown) -> None:
        """Keep the name for a while, because this node may be the one that is cut off."""
        if event.peer in self._former and event.peer not in self._dead:
            if not self._dead:
                self._out.append(StartTimer("forget", self._now + REMEMBER))
            self._dead[event.peer] = self._now

    def _on_said_goodbye(self, event: events.SaidGoodbye) -> None:
        """Keep the name, because its next incarnation may be all that leads back to the cluster."""
        self._record_goodbye(event.peer, has_said_goodbye=True)

    def _record_goodbye(self, peer: str, *, has_said_goodbye: bool) -> None:
        member = self._former.get(peer)
        if member is not None and member.has_said_goodbye != has_said_goodbye:
            self._former[peer] = replace(member, has_said_goodbye=has_said_goodbye)
            self._save_soon()

    def _on_member_left(self, event: events.MemberLeft) -> None:
        if self._is_seed:
            self._forget(event.peer)

    def _forget_dead(self) -> None:
        for peer, since in list(self._dead.items()):
            if self._now < since + REMEMBER:
                self._out.append(StartTimer("forget", since + REMEMBER))
                return
            self._forget(peer)

    def _forget(self, peer: str) -> None:
        self._dead.pop(peer, None)
        contact = self._contacts.pop(peer, None)
        if contact is not None and contact.dialled and contact.state != "member":
            self._out.append(events.Release(peer))
        if self._former.pop(peer, None) is not None:
            self._save_soon()

    def _save_soon(self) -> None:
        if not self._unsaved:
            self._unsaved = True
            self._out.append(StartTimer("save", self._now + SAVE_DELAY))


def is_seed(name: str, contacts: Sequence[str]) -> bool:
    """Whether a node has no contact but itself."""
    return all(contact == name for contact in contacts)
