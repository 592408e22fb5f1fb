"""Looks for an instance when this node knows none that a call may use."""

from __future__ import annotations

from contextlib import suppress

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.membership.joining.service import JoiningService
from barrel_p2p.membership.joining.status import JoinState
from barrel_p2p.pools.advice import no_instance, no_match
from barrel_p2p.pools.directory import Directory, Pool
from barrel_p2p.pools.offers import Offers
from barrel_p2p.pools.picker import Picker
from barrel_p2p.pools.retries import Retry
from barrel_p2p.process.call import NamedCall
from barrel_p2p.registry.service import RegistryService
from barrel_p2p.registry.state import Service


class InstanceSearch:
    def __init__(
        self,
        context: ServiceContext,
        joining: JoiningService,
        registry: RegistryService,
        offers: Offers,
        directory: Directory,
    ) -> None:
        self._context = context
        self._joining = joining
        self._registry = registry
        self._offers = offers
        self._directory = directory

    async def find(self, call: NamedCall, retry: Retry | None) -> Pool:
        """This node may be joining, others may know a new instance, or its own may soon be offered."""
        name, where = call.to.name, call.to._where
        status = self._joining.status
        self._joining.on_demand.use()
        found = await self._ask_others(call)
        if found is None and status.state is JoinState.JOINING:
            with suppress(TimeoutError):
                async with self._context.timeout(call.time_left()):
                    await status.settled(with_any_member=True)
            found = await self._ask_others(call)
        if found is None:
            await self._offers.wait_for(name, where, call.time_left())
            found = self._offers.held_instance(name, where)
        pool = self._directory.use(name)
        if pool is not None and pool.picker.has_any(where):
            return pool
        if found is not None and (retry is None or found.pid not in retry.missed):
            lone = Pool(name, Picker(self._context.rng))  # for this call only, because no event would ever remove it
            lone.picker.add(found.pid.node, found.pid, found.meta)
            return lone
        if retry is not None and retry.loss is not None:  # `NoProc` would say that the request has not run.
            raise call.error(retry.loss)
        if pool is None:
            raise no_instance(name, self._registry, call.location())
        raise no_match(call.to, pool.picker.instances.values(), call.location())

    async def _ask_others(self, call: NamedCall) -> Service | None:
        """The search is rate-limited. Otherwise the callers of a service that is down would flood the cluster."""
        found = self._known(call)
        if found is None:
            with suppress(TimeoutError):
                async with self._context.timeout(call.time_left()):
                    found = await self._ask(call)
        return found or self._known(call)  # Gossip may have overtaken the search.

    async def _ask(self, call: NamedCall) -> Service | None:
        name, labels = call.to.name, call.to._labels
        if labels is not None and labels.where:
            return await self._registry.ask_others_for(name, labels)
        match await self._registry.ask_others(name, is_rate_limited=True):
            case (node, pid):
                return Service(name, pid, node, {})
        return None

    def _known(self, call: NamedCall) -> Service | None:
        pool = self._directory.use(call.to.name)
        if pool is None or not pool.picker.has_any(call.to._where):
            return None
        instance = pool.picker.having(call.to._where)[0]
        return Service(pool.name, instance.pid, instance.node, instance.meta)
