"""The second list of a node's services: those that are built on the core. The core imports nothing of them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial

from barrel_p2p.cluster.election import tokens
from barrel_p2p.cluster.election.api import Election
from barrel_p2p.cluster.election.locks import Locks
from barrel_p2p.cluster.election.service import ElectionService
from barrel_p2p.cluster.placement.service import PlacementService
from barrel_p2p.cluster.reminders import file as reminder_file
from barrel_p2p.cluster.reminders.api import Reminders
from barrel_p2p.cluster.reminders.copy import Copy
from barrel_p2p.cluster.reminders.service import RemindersService
from barrel_p2p.copies.first_copy import FirstCopy
from barrel_p2p.copies.service import DRAIN_S, Copies
from barrel_p2p.disk.listing import Listing
from barrel_p2p.distribution.context import NodeService
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.entities.admin.cluster.member import Member
from barrel_p2p.entities.admin.service import StateAdmin
from barrel_p2p.entities.api import Entities
from barrel_p2p.entities.hosts.initialization import Initialization
from barrel_p2p.entities.options import DEFAULTS
from barrel_p2p.entities.service import EntitiesService
from barrel_p2p.errors import BarrelError
from barrel_p2p.global_names.erlang.nodes import ErlangNodes
from barrel_p2p.global_names.members.names import MemberNames
from barrel_p2p.global_names.service import GlobalService, start_name_server
from barrel_p2p.global_names.user_locks import UserLocks
from barrel_p2p.groups.api import Groups
from barrel_p2p.groups.service import GroupsService
from barrel_p2p.maps.service import MapsService
from barrel_p2p.membership.joining.early_messages import EarlyMessages
from barrel_p2p.membership.joining.service import JoiningService
from barrel_p2p.membership.service import Membership
from barrel_p2p.membership.table import MembershipTable
from barrel_p2p.migrations import entity_reminders
from barrel_p2p.node.core import UpperLayer
from barrel_p2p.node.stop.pool_casts import finish_casts
from barrel_p2p.node.stop.steps import After, Step
from barrel_p2p.node.stop.withdrawal import Withdrawal
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.pools.exported import ExportedPools
from barrel_p2p.pools.service import PoolsService
from barrel_p2p.pubsub.api import PubSub
from barrel_p2p.pubsub.service import PubSubService
from barrel_p2p.registry.api import Registry
from barrel_p2p.registry.service import RegistryService
from barrel_p2p.replication.hlc import Clock
from barrel_p2p.replication.service import Replication
from barrel_p2p.storage.embedded import known
from barrel_p2p.storage.embedded.service import EmbeddedStore
from barrel_p2p.storage.service import Stores


class UpperServices(UpperLayer):
    """Global names, pools, groups, publish/subscribe, placement, elections, reminders, stores and entities."""

    async def prepare(self, kernel: Kernel, table: MembershipTable, clock: Clock) -> None:
        self._name_server = await start_name_server(kernel, table)
        stores = [tokens.FILE, reminder_file.FILE, known.NAME]
        kernel.listing = await kernel.disk.run_at_start(Listing, kernel.disk, stores, "entities")
        reminder_copy = self._services.add(Copy(kernel, clock))
        self._old_reminders = entity_reminders.Table(reminder_copy)
        await reminder_copy.load()

    def add_services(
        self, kernel: Kernel, is_readiness_held: Callable[[], bool], check_ready: Callable[[], None]
    ) -> None:
        services, add = self._services, self._services.add
        overlay, replication, membership = services[Overlay], services[Replication], services[Membership]
        joining, early, copies = services[JoiningService], services[EarlyMessages], services[Copies]
        maps, registry = services[MapsService], services[RegistryService]

        erlang_nodes = ErlangNodes(kernel, self._name_server, membership.table)
        member_names = MemberNames(kernel, self._name_server, replication, membership, joining, erlang_nodes)
        user_locks = UserLocks(kernel, membership, joining)
        global_ = add(GlobalService(kernel, self._name_server, member_names, user_locks, early))
        services[Registry]._register_globally = add(global_.api).register_name
        pools = add(PoolsService(kernel, membership, registry, joining, maps, is_readiness_held))
        pools.offers.on_unready.append(check_ready)
        add(ExportedPools(kernel))
        groups = add(GroupsService(kernel, replication, membership))
        services[FirstCopy].tables.append(groups.replicated)
        services[Withdrawal].directories.append(groups)
        pubsub = add(PubSubService(kernel, overlay, membership, early))
        add(PubSub(kernel, pubsub, add(Groups(kernel, groups, joining.on_demand))))
        placement = add(PlacementService(kernel.runtime, membership))
        add(placement.api)
        election = add(ElectionService(kernel, overlay, replication, membership, joining))
        add(Election(kernel.runtime, election, add(Locks(kernel, election, membership, joining))))
        reminders = add(
            RemindersService(
                kernel,
                services[Copy],
                overlay,
                replication,
                membership,
                joining,
                copies,
                placement,
                registry,
                maps.file_checks,
            )
        )
        add(Reminders(kernel, reminders))
        stores = add(Stores(kernel, add(EmbeddedStore(kernel, membership, joining))))
        initialization = add(Initialization(kernel, registry, stores.embedded.known))
        make_migration = partial(entity_reminders.ReminderMigration, self._old_reminders, reminders)
        entities = add(EntitiesService(kernel, overlay, membership, registry, stores, initialization, make_migration))
        entities.on_unready.append(check_ready)
        member = Member(kernel, membership, joining, registry, maps, reminders, entities, stores.embedded.known)
        add(Entities(entities, add(StateAdmin(kernel, membership, entities, initialization, member))))

        self.apis = {
            "global_": global_.api,
            "groups": services[Groups],
            "pubsub": services[PubSub],
            "placement": placement.api,
            "election": services[Election],
            "reminders": services[Reminders],
            "entities": services[Entities],
        }

    def service_of_caller(self) -> NodeService | None:
        pools = self._services[PoolsService]
        return pools if pools.offers.is_called_from_init() else None

    def stop_steps(self, kernel: Kernel) -> Mapping[After, list[Step]]:
        services = self._services
        entities, reminders = services[EntitiesService], services[RemindersService]
        finish_pool_casts = partial(finish_casts, kernel, services[PoolsService].serving)
        return {
            After.JOIN: [
                # The functions of reminders may call entities, and a last host has no successor.
                Step("running reminders", reminders.runner.finish, at_least_s=1),
                Step("the hand-over of its entities", entities.drain, at_least_s=1, whom=entities.awaited),
                Step("the delivery of reminders", reminders.drain, at_least_s=1),
            ],
            After.EARLY_MESSAGES: [Step("published messages", services[PubSubService].drain, at_least_s=1)],
            After.CALLS: [Step("the casts of its pools", finish_pool_casts, at_least_s=1, spares_s=DRAIN_S)],
            After.PROCESSES: [Step("blocks of locks", services[Locks].drain, at_least_s=1)],
        }

    def drain_timeout(self) -> float:
        hosts = self._services[EntitiesService].hosts.values()
        return max([DEFAULTS["drain_timeout"], *(host.drain_timeout for host in hosts)])

    def take_loss(self) -> BarrelError | None:
        reminders = self._services.find(RemindersService)
        return None if reminders is None else reminders.take_loss()
