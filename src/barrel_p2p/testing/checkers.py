"""The promises of a cluster, each under the name that the ``checks`` of a scenario use.

A checker returns the broken promises, one line each. The checkers in ``ALWAYS`` run all the time, those in ``QUIET``
after the scenario's ``quiet`` seconds without a fault.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from barrel_p2p.replication import hlc
from barrel_p2p.testing import graph
from barrel_p2p.testing.bounds import SHARED
from barrel_p2p.testing.cluster import Cluster
from barrel_p2p.testing.nodes import Nodes
from barrel_p2p.testing.users import ALL, FIRST_COME, VOTED, service_of

Checker = Callable[[Any], list[str]]
MARGIN_MS = 1000  # The margin on the detection time of a death, for delayed messages.
SETTLE_MS = 5000  # a link may be one-sided for less than this, while messages are under way


def bounded(cluster: Cluster[Any]) -> list[str]:
    """Views keep their sizes. They contain no peer twice, and not the node itself."""
    config = cluster.scenario.membership
    found = []
    for member in cluster.honest:
        active, passive = member.hyparview.active, member.hyparview.passive
        if len(active) > config.active_size or len(passive) > config.passive_size:
            found.append(f"{member.name} has {len(active)} active and {len(passive)} passive peers")
        if member.name in active or member.name in passive or not set(active).isdisjoint(passive):
            found.append(f"{member.name} has itself or an active peer in a view: {active} {passive}")
    return found


def no_dead(cluster: Cluster[Any]) -> list[str]:
    """No neighbour has been dead for longer than the detection takes."""
    latest = cluster.clock.ms - cluster.scenario.network.detection[1] * 1000 - MARGIN_MS
    found = []
    for member in cluster.honest:
        for peer in member.hyparview.active:
            end = member.ends.get(peer)
            if end is None:
                found.append(f"{member.name} has {peer} in its active view without a channel")
            elif not end.peer.alive and end.peer.died_ms < latest:
                found.append(f"{member.name} has {peer} in its active view, dead since {end.peer.died_ms / 1000} s")
    return found


def delivered(cluster: Cluster[Any]) -> list[str]:
    """No broadcast is delivered twice. ``run`` also checks that each quiet broadcast reaches everybody."""
    return cluster.ledger.twice


def connected(cluster: Cluster[Any]) -> list[str]:
    """There is a path between any two live nodes."""
    live = cluster.honest
    reached = len(graph.distances(graph.undirected(graph.links(live)), 0)) if live else 0
    return [] if reached == len(live) else [f"{reached} of {len(live)} nodes are reached from {live[0].name}"]


def symmetric(cluster: Cluster[Any]) -> list[str]:
    """Two neighbours have each other in their active views."""
    before = _one_sided(cluster)
    if not before:
        return []
    cluster.clock.run(cluster.clock.ms + SETTLE_MS)
    after = _one_sided(cluster)
    return [f"{a} has {b} in its active view, but not the other way round" for a, b in before if (a, b) in after]


def _one_sided(cluster: Cluster[Any]) -> dict[tuple[str, str], None]:
    views = {member.name: member.hyparview.active for member in cluster.honest}
    return {(a, b): None for a, view in views.items() for b in view if b in views and a not in views[b]}


def clock(services: Nodes) -> list[str]:
    """Timestamps of other nodes moved no clock further than ``replication.hlc`` allows."""
    found = []
    for member in services.honest:
        ahead = hlc.wall_ms(member.replication.clock.last) - member.host.wall_ms()
        if ahead > hlc.MAX_AHEAD_MS:
            found.append(f"the clock of {member.name} is {ahead} ms ahead of its wall clock")
    return found


def sized(services: Nodes) -> list[str]:
    """No table is larger than its bound, as last measured."""
    return services.growth.beyond(services.bounds())


def steady(services: Nodes) -> list[str]:
    """Tables without a bound are as small at the end as in the beginning."""
    return services.growth.grown(services.bounds(), first=len(services.growth.samples) // 8 or 1)


def converged(services: Nodes) -> list[str]:
    """All copies of the shared map and of the registry are equal, and have the last writes of the honest nodes."""
    found = []
    roots = {}
    honest, users = services.honest, services.users
    for member in honest:
        copy = member.node.maps.open("shared")
        roots[member.name] = member.state(SHARED).root()
        for key, (value, writer) in users.writes.items():
            if writer.alive and copy.get(key) != value:
                found.append(f"{member.name} has {copy.get(key)!r} for {key}, last written was {value}")
        for node in [other.name for other in honest if other.name in users.offers]:
            pids = [one.pid for one in member.node.registry.lookup(service_of(node)) if one.node == node]
            if pids != [users.offers[node]]:
                found.append(f"{member.name} finds {pids} for the service of {node}, which offers {users.offers[node]}")
        if member.searches:
            found.append(f"{member.searches} searches of {member.name} have not ended")
    if len(set(roots.values())) > 1:
        found.append(f"copies of the map differ: {roots}")
    return found


def one_leader(services: Nodes) -> list[str]:
    """No two nodes lead with a quorum at the same time."""
    leaders = _leaders(services, VOTED)
    return [f"{', '.join(leaders)} lead with a quorum"] if len(leaders) > 1 else []


def _leaders(services: Nodes, name: str) -> list[str]:
    return [member.name for member in services.honest if member.node.election.is_leader(name)]


def served(services: Nodes) -> list[str]:
    """Each election has one leader, whom all nodes know. They know the group, and got the last publication once. The
    reminders of live nodes have fired, and the entities answer."""
    honest, users = services.honest, services.users
    found = [f"the reminder {key} of {by.name} never fired" for key, by in users.reminders.items() if by.alive]
    found += [f"the last call of the entity {key} failed: {why}" for key, why in users.failed.items()]
    for name in (FIRST_COME, VOTED):
        leaders = [users.offers[leader] for leader in _leaders(services, name)]
        known = dict.fromkeys(member.node.election.leader(name) for member in honest)
        if len(leaders) != 1 or leaders != list(known):
            found.append(f"{leaders} lead for {name!r}, and the nodes take {list(known)} for the leader")
    group = {users.offers[member.name] for member in services.live if member.name in users.offers}
    for member in honest:
        if wrong := group ^ set(member.node.groups.members(ALL)):
            found.append(f"{member.name} is wrong about {len(wrong)} members of the group")
        if users.published is not None and users.heard[member.name] != 1:
            found.append(f"{member.name} got the last publication {users.heard[member.name]} times")
    return found


ALWAYS: dict[str, Checker] = {one.__name__: one for one in (bounded, no_dead, delivered, clock, sized, one_leader)}
QUIET: dict[str, Checker] = {one.__name__: one for one in (symmetric, connected, steady, converged, served)}
OF_SERVICES = ("clock", "sized", "steady", "converged", "one_leader", "served")
