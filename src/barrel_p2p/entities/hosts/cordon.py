"""Which hosts are cordoned: they live, but own no keys, because they are cut off from other hosts or from their store.

A host reports such a fault as a service in the registry (``probes``). So the news travels around a broken path, and
reaches nodes that host nothing. All nodes derive the same cordon from the same reports. Until they have, the barrier
of ``views`` holds. A wrong cordon only moves keys.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.registry.state import Service
from barrel_p2p.term.types import Atom

PREFIX: Final = "barrel_p2p_cut_off:"
MAX_ATOM: Final = 255  # Erlang's limit for an atom, in characters.


class Cordon(Struct, frozen=True):
    """What the reports mean for one kind on one node.

    Attributes:
        cordoned_hosts: The hosts that own no keys.
        unreachable: The hosts to which this node has a broken path.
        isolated: The hosts that are cut off from most hosts.
        lacks_store: This node is cordoned because of its store.
    """

    cordoned_hosts: frozenset[Atom] = frozenset()
    unreachable: frozenset[Atom] = frozenset()
    isolated: frozenset[Atom] = frozenset()
    lacks_store: bool = False


NO_CORDON: Final = Cordon()


def path_report(node: Atom, creation: int) -> Atom:
    """The service of the hosts that don't reach this one."""
    return Atom(f"{PREFIX}host:{creation}:{node}"[:MAX_ATOM])


def store_report(kind: str) -> Atom:
    """The service of the hosts that don't reach the store of a kind."""
    return Atom(f"{PREFIX}store:{kind}")


def is_report(name: Any) -> bool:
    return isinstance(name, Atom) and name.startswith(PREFIX)


def read_reports(
    node: Atom, kind: str, hosts: Mapping[Atom, int], lookup: Callable[[Atom], Sequence[Service]]
) -> Cordon:
    """Read the reports of the living ``hosts`` of a kind, which are given with their creations.

    Both ends of a broken path are cordoned, so that each can call all entities. But an isolated host is cordoned alone,
    or else it would drive all keys to the few hosts that it reaches. Some host always remains.
    """

    def reporters(name: Atom) -> set[Atom]:
        return {service.node for service in lookup(name) if hosts.get(service.node) == service.pid.creation}

    paths = {frozenset((host, other)) for host in hosts for other in reporters(path_report(host, hosts[host]))}
    storeless = reporters(store_report(kind))
    broken = Counter(end for path in paths for end in path)
    isolated = {host for host, count in broken.items() if 2 * count > len(hosts)}
    ends = {end for path in paths if not path & isolated for end in path}
    choices = (storeless | isolated | ends, storeless | isolated, storeless)
    cordoned_hosts = frozenset(next((choice for choice in choices if len(choice) < len(hosts)), ()))
    unreachable = frozenset(end for path in paths if node in path for end in path if end != node)
    return Cordon(cordoned_hosts, unreachable, frozenset(isolated - {node}), node in storeless & cordoned_hosts)
