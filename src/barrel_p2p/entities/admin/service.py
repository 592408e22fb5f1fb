"""The service that takes an operator's request to a host of the kind, and performs it there."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Collection
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import structs

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.context import NodeService, ServiceContext
from barrel_p2p.entities.admin import processes, records, wire
from barrel_p2p.entities.admin.changes import AT_ONCE as AT_ONCE
from barrel_p2p.entities.admin.changes import Changes, key_of
from barrel_p2p.entities.admin.cluster.member import Member
from barrel_p2p.entities.admin.exchange import Exchange
from barrel_p2p.entities.admin.forgetting import RosterAdmin
from barrel_p2p.entities.admin.listings import Listings
from barrel_p2p.entities.admin.reports import EntityHost
from barrel_p2p.entities.admin.together import together
from barrel_p2p.entities.hosts.initialization import Initialization
from barrel_p2p.entities.record.record import decode
from barrel_p2p.entities.record.store import StateStore
from barrel_p2p.entities.service import EntitiesService
from barrel_p2p.errors import BarrelError, Refused
from barrel_p2p.membership.service import Membership
from barrel_p2p.storage.contract import unavailable
from barrel_p2p.support.waiting import raise_next_turn, wait_until
from barrel_p2p.term.node_name import validate_node_name
from barrel_p2p.term.types import Atom

FIND_S: Final = 5.0  # How long a node that has just joined waits to hear of a host.
POLL_INTERVAL_S: Final = 0.1


class StateAdmin(NodeService):
    """Performs an operator's requests about saved states.

    Every node can ask. A host answers its own program, and the nodes in its ``admin_nodes``.
    """

    def __init__(
        self,
        context: ServiceContext,
        membership: Membership,
        entities: EntitiesService,
        initialization: Initialization,
        member: Member,
    ) -> None:
        self._member = member
        self._initialization = initialization
        self.context = context
        self._members = membership.table
        self._entities = entities
        self._exchange = Exchange(context, membership, self._check, self._perform)
        self._keys = Listings[bytes](context.rng, len)
        self._reminders = Listings[wire.Reminder](context.rng, lambda reminder: len(wire.encode(reminder)))
        self._entries = Listings[wire.Entry](context.rng, wire.size_of, wire.PAGE_BYTES)
        self._turns = asyncio.Semaphore(AT_ONCE)
        self._is_stopped = False

    async def stop(self) -> None:
        self._is_stopped = True
        await self._exchange.stop()
        await self._keys.close()
        await self._reminders.close()
        await self._entries.close()
        await self._member.stop()

    # --- asking -------------------------------------------------------------------------------------------------------

    def living(self, kind: str) -> dict[Atom, int]:
        """The living hosts of a kind, and their creations."""
        return self._entities.table.living(kind)

    async def choose_host(
        self, kind: str, through: str | None, *, without: Collection[tuple[Atom, int | None]] = ()
    ) -> Atom:
        """``without`` has hosts with their creations. A later incarnation of such a host may be chosen."""
        if not isinstance(kind, str) or not 0 < len(kind) <= 100:
            raise ValueError(f"the kind of an entity is a text of 1 to 100 characters, not {kind!r:.200}")
        if through is not None:
            return validate_node_name(through)
        if kind in self._entities.hosts:
            return self.context.name

        def hosts() -> list[Atom]:
            return [host for host, creation in self.living(kind).items() if (host, creation) not in without]

        await wait_until(lambda: hosts() or self._is_stopped, POLL_INTERVAL_S, FIND_S)
        if self._is_stopped:
            await raise_next_turn(unavailable(f"{self.context.name} has stopped"))
        if not hosts():
            raise unavailable(f"{self.context.name} knows no living host of {kind!r}: check the name, or start one")
        return min(hosts(), key=lambda host: (not self.context.is_connected(host), host))

    async def ask(self, kind: str, through: str | None, request: wire.Request) -> wire.Result:
        host = await self.choose_host(kind, through)
        async with self._turns:
            return await self._ask(kind, host, request)

    async def ask_node(self, node: Atom, request: wire.NodeRequest) -> wire.Result:
        """This doesn't queue behind requests for states, because it may renew a pause."""
        return await self._ask("", node, request)

    async def init(self, through: str | None) -> bool:
        """A client has no lasting disk, so it asks a member."""
        node = self.context.name if through is None else validate_node_name(through)
        if through is None and self._members[node].is_client:
            node = next(iter(self._members.python_members()), node)
        if self._members[node].is_client:
            raise Refused(f"the client {node} can't initialize a cluster: name a node with a data_dir in through=")
        return not (await self._ask("", node, wire.Init())).found

    async def pages(self, kind: str, host: str, *, of_reminders: bool = False) -> AsyncGenerator[wire.Result, None]:
        """Yield the keys that have a state, or the reminders that are in no record."""
        cursor = 0
        while True:
            page = await self.ask(kind, host, wire.List(cursor, of_reminders, whole=of_reminders))
            yield page
            if not (cursor := page.cursor):
                return

    async def _ask(self, kind: str, host: Atom, request: wire.Request) -> wire.Result:
        if host == self.context.name:
            return await self._perform(host, kind, request)
        return await self._exchange.ask(host, kind, request)

    # --- as a host ----------------------------------------------------------------------------------------------------

    def _check(self, channel: Channel, kind: str, request: wire.Request) -> None:
        """A host may pass on what it was allowed to do. No such request lets it do more than a host can anyway."""
        if isinstance(request, wire.Survey) and not request.is_needed and self._member.is_bystander():
            return
        if isinstance(request, wire.Init) and request.is_passed_on:  # It changes nothing.
            return
        is_passed_on = isinstance(request, wire.EvictAll) or (
            isinstance(request, (wire.Forget, wire.Locate, wire.ReleaseAll)) and request.is_passed_on
        )
        if not (channel.is_admin or (is_passed_on and channel.name in self.living(kind))):
            raise Refused(
                f"{channel.name} may not manage saved states on {self.context.name}: add it to the admin_nodes of "
                "that host. A client has no fixed name, so use a Node, or give a barrel command such a name with --as"
            )

    async def _perform(self, requester: Atom, kind: str, request: wire.Request) -> wire.Result:
        if isinstance(request, wire.Init):
            return await self._init(request)
        if isinstance(request, wire.NodeRequest):
            return await self._member.perform(requester, request)
        host, hosts = self._entities.hosts.get(kind), partial(self.living, kind)
        if host is None:
            advice = (
                f"Ask one of its hosts: {', '.join(sorted(hosts()))}" if hosts() else "It knows no host of that kind"
            )
            own = ", ".join(sorted(self._entities.hosts)) or "none"
            raise Refused(f"{self.context.name} doesn't host {kind!r} (its kinds: {own}). {advice}")
        states = host.states
        changes = Changes(host, self._entities, partial(self._ask, kind))
        match request:
            case wire.List(cursor, False):
                begin = partial(records.rows_with_states, host)
                rows, cursor = await self._keys.page(requester, kind, begin, cursor)
                return wire.Result(rows=rows, cursor=cursor)
            case wire.List(cursor):
                listed = partial(records.reminders, host)
                reminders, cursor = await self._reminders.page(requester, kind, listed, cursor)
                return wire.Result(reminders=reminders, cursor=cursor)
            case wire.Scan(cursor, whole):
                entries, cursor = await self._entries.page(
                    requester, kind, partial(records.entries, host, whole=whole), cursor
                )
                return wire.Result(entries=entries, cursor=cursor)
            case wire.Read(row):
                return wire.Result(state=decode(await records.read(host, row)).state)
            case wire.Delete():
                return wire.Result(found=await changes.delete(request))
            case wire.RestoreAll():
                return await changes.restore(request)
            case wire.ReleaseAll(rows, is_passed_on):
                await changes.release(rows, is_passed_on=is_passed_on)
                return wire.Result()
            case wire.EvictAll(rows, timed):
                return wire.Result(rows=await changes.evict(rows, timed))
            case wire.Locate(row, restarts, True):
                runs_here = await host.restart(key_of(row)) if restarts else host.has_process(key_of(row))
                return wire.Result(runs_on=str(self.context.name) if runs_here else None)
            case wire.Locate():
                return wire.Result(runs_on=await self._locate(kind, request))
            case wire.RemindersOf(row):
                times = await records.times(host, key_of(row))
                return wire.Result(due=tuple(sorted(times.items(), key=lambda item: item[1])))
            case wire.Hosts():
                return wire.Result(hosts=tuple(self.hosts(kind)))
            case wire.Forget():
                roster = self._roster(states)
                if (best := roster.best_host()) != self.context.name and not request.is_passed_on:
                    return await self._ask(kind, Atom(best), structs.replace(request, is_passed_on=True))
                return wire.Result(forgetting=await roster.forget(request))

    async def _init(self, request: wire.Init) -> wire.Result:
        """A cluster that remembers saved states lets no empty host begin anew. ``init`` must not look like a remedy."""
        if request.is_passed_on:
            return wire.Result(names=await self._own_losses())
        if await self._initialization.init():
            return wire.Result()
        kinds = [kind for kind in self._initialization.known.kinds() if kind not in self._entities.hosts]
        hosts = {self.context.name, *(min(living) for living in map(self.living, kinds) if living)}
        answers = await together(map(self._losses_on, sorted(hosts)))
        if losses := [loss for answer in answers for loss in answer]:
            raise Refused("\n".join(["the cluster is initialized already, and remembers saved states.", *losses]))
        return wire.Result(found=True)

    async def _losses_on(self, host: Atom) -> tuple[str, ...]:
        with suppress(BarrelError, TimeoutError):  # That host may be stopping.
            async with self.context.timeout(2 * FIND_S):
                return (await self._ask("", host, wire.Init(is_passed_on=True))).names
        return ()

    async def _own_losses(self) -> tuple[str, ...]:
        """A host that has just begun may still be about to hear of a roster."""
        stores = [host.states.embedded for host in self._entities.hosts.values()]
        bootstraps = [store.bootstrap for store in stores if store is not None]
        await wait_until(lambda: all(each.knows_roster for each in bootstraps), POLL_INTERVAL_S, FIND_S)
        return tuple(loss for each in bootstraps if (loss := each.loss()) is not None)

    async def _locate(self, kind: str, request: wire.Locate) -> str | None:
        async def runs_on(host: Atom) -> bool:
            return (await self._ask(kind, host, structs.replace(request, is_passed_on=True))).runs_on is not None

        hosts = {self.context.name, *self.living(kind)}
        found = await processes.find(self._entities.owner(kind, key_of(request.row).part), hosts, runs_on)
        return found and str(found)

    def hosts(self, kind: str) -> list[EntityHost]:
        """The hosts of a kind that this node hosts, as it sees them."""
        states = self._entities.hosts[kind].states
        if states.embedded is not None:
            return self._roster(states).hosts()
        names = sorted({self.context.name, *self.living(kind)})
        return [EntityHost(str(name), "up", False) for name in names]

    def _roster(self, states: StateStore) -> RosterAdmin:
        if states.embedded is None:
            raise Refused(f"the hosts of {states.kind!r} keep no states on their disks, so none has to be forgotten")
        return RosterAdmin(states.embedded)
