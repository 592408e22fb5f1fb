"""The first list of a node's services: the core, which is the layer of the Erlang library.

The kernel brings the transport, authentication, streams and metrics. This list adds HyParView, Plumtree, membership,
maps and the registry. It runs without the second list, which is in ``upper``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path

from barrel_p2p.copies.first_copy import FirstCopy
from barrel_p2p.copies.service import Copies
from barrel_p2p.copies.user_replica import UserReplicas
from barrel_p2p.distribution.context import NodeService
from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.errors import BarrelError
from barrel_p2p.maps.api import Maps
from barrel_p2p.maps.service import MapsService
from barrel_p2p.membership.erlang.channels import ErlangChannels
from barrel_p2p.membership.erlang.contacts import ErlangContacts
from barrel_p2p.membership.erlang.disconnects import ErlangDisconnects
from barrel_p2p.membership.erlang.invitations import ErlangInvitations
from barrel_p2p.membership.joining.early_messages import EarlyMessages
from barrel_p2p.membership.joining.service import JoiningService
from barrel_p2p.membership.port_probe import PortProbe
from barrel_p2p.membership.service import Membership, new_table
from barrel_p2p.membership.table import MembershipTable
from barrel_p2p.membership.watches import MemberWatches
from barrel_p2p.node.disk_watch import DiskWatch
from barrel_p2p.node.erlang_functions import export_erlang_functions
from barrel_p2p.node.failures import AppFailures
from barrel_p2p.node.key_admin import KeyAdmin
from barrel_p2p.node.losses import Losses
from barrel_p2p.node.readiness_log import ReadinessLog
from barrel_p2p.node.readings import Readings
from barrel_p2p.node.ready_file import ReadyFile
from barrel_p2p.node.recent import RecentEvents
from barrel_p2p.node.services import Services
from barrel_p2p.node.stop.steps import After, Step
from barrel_p2p.node.stop.withdrawal import Withdrawal
from barrel_p2p.node.stored import read_stored
from barrel_p2p.options import Address
from barrel_p2p.overlay.api import Gossip
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.registry.api import Registry
from barrel_p2p.registry.service import RegistryService
from barrel_p2p.replication.hlc import Clock
from barrel_p2p.replication.service import Replication
from barrel_p2p.term.types import Atom


class UpperLayer:
    """All that the core knows of the services that are built on it. This base class has no services.

    Attributes:
        apis: The public objects, by the names of their properties in ``Node``.
    """

    def __init__(self, services: Services) -> None:
        self._services = services
        self.apis: dict[str, object] = {}

    async def prepare(self, kernel: Kernel, table: MembershipTable, clock: Clock) -> None:
        """Do what must be done before peers are let in."""

    def add_services(
        self, kernel: Kernel, is_readiness_held: Callable[[], bool], check_ready: Callable[[], None]
    ) -> None:
        """The core's services exist by now. Call ``check_ready`` whenever the node may have stopped being ready."""

    def service_of_caller(self) -> NodeService | None:
        """The service whose readiness waits for the current task. ``wait_ready`` must not wait for that service."""
        return None

    def stop_steps(self, kernel: Kernel) -> Mapping[After, list[Step]]:
        return {}

    def drain_timeout(self) -> float:
        """The seconds that a stop gets on top of those of the core."""
        return 0.0

    def take_loss(self) -> BarrelError | None:
        """The error for what has ended with the node. It is returned once."""
        return None


async def assemble(
    services: Services,
    upper: UpperLayer,
    kernel: Kernel,
    addresses: dict[Atom, Address],
    is_ready: Callable[[], bool],
    is_readiness_held: Callable[[], bool],
) -> None:
    """Make the services of a node, and let peers in. A service may use those before it."""
    stored = await read_stored(kernel)
    ready_file = None
    if kernel.options.ready_file is not None:
        ready_file = ReadyFile(Path(kernel.options.ready_file), is_ready, is_client=kernel.is_client)
        await ready_file.clear()
    table = new_table(kernel)
    clock = Clock()
    await upper.prepare(kernel, table, clock)
    await kernel.open()
    # Peers are heard at the next await, when all services are there.

    add = services.add
    overlay = add(Overlay(kernel, addresses))
    export_erlang_functions(kernel, overlay)
    replication = add(Replication(kernel, overlay, clock))
    membership = add(Membership(kernel, table, overlay, replication))
    add(MemberWatches(kernel.runtime, membership))
    add(ErlangChannels(kernel, membership))
    add(ErlangDisconnects(kernel, membership))
    if not kernel.is_client:
        add(ErlangContacts(kernel, membership))
        add(ErlangInvitations(kernel, overlay, membership))
        if kernel.carrier.finds_closed_ports:
            add(PortProbe(kernel, kernel.carrier, overlay))
    joining = add(JoiningService(kernel, overlay, membership, stored.members, has_joined=stored.has_joined))
    early = add(EarlyMessages(kernel, overlay, joining.status, joining.on_demand))
    gossip = add(Gossip(overlay.broadcasts, kernel, early))
    copies = add(Copies(kernel, overlay, replication, membership, joining))
    maps = add(MapsService(kernel, overlay, replication, membership, copies, stored.maps, is_ready))
    add(Maps(kernel.runtime, maps))
    add(UserReplicas(kernel, replication, copies))
    registry = add(RegistryService(kernel, overlay, replication, membership, early))
    add(Registry(kernel, registry))
    add(FirstCopy(kernel, overlay, replication, membership, joining, early, [registry.replicated]))
    add(Withdrawal(kernel, [registry]))
    add(Readings(kernel, membership, overlay, gossip, replication, services.refused))
    add(KeyAdmin(kernel))
    losses = add(Losses(kernel, membership, registry))
    add(AppFailures(kernel, overlay, membership, losses.app_failed))
    add(RecentEvents(membership, registry))
    readiness_log = add(ReadinessLog(kernel, services.unready_reasons))
    if ready_file is not None:
        add(ready_file)

    def check_ready() -> None:
        readiness_log.check()
        if ready_file is not None:
            ready_file.check()

    add(DiskWatch(kernel, check_ready))
    upper.add_services(kernel, is_readiness_held, check_ready)
