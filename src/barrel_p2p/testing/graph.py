"""Measures the active views as a graph, like the HyParView paper."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from random import Random

from barrel_p2p.testing.cluster import Member


@dataclass(frozen=True, slots=True)
class Shape:
    """The graph of the active views of the live nodes."""

    nodes: int
    """The number of live nodes."""
    links: int
    """The number of pairs of neighbours, including one-sided links."""
    one_sided: int
    """Links that only one of the two nodes has in its view."""
    component: float
    """The share of nodes in the largest connected component."""
    clustering: float
    """The average clustering coefficient."""
    path: float
    """The average length of a shortest path in hops, from a sample of nodes."""
    longest_path: int
    """The length of the longest shortest path in hops, from a sample of nodes."""
    in_degree: dict[int, int]
    """How many nodes are in 0, 1, 2, ... views of others."""


def links(live: Sequence[Member]) -> list[list[int]]:
    """For each node, the places in ``live`` of its live neighbours."""
    place = {member.name: at for at, member in enumerate(live)}
    return [[place[peer] for peer in member.hyparview.active if peer in place] for member in live]


def undirected(out: Sequence[list[int]]) -> list[set[int]]:
    """For each node, the places of its neighbours, with each link in both directions."""
    both = [set(peers) for peers in out]
    for at, peers in enumerate(out):
        for peer in peers:
            both[peer].add(at)
    return both


def shape(live: Sequence[Member], rng: Random) -> Shape:
    """Measure the graph, with shortest paths from up to 100 random nodes."""
    out = links(live)
    both = undirected(out)
    in_degree = Counter(peer for peers in out for peer in peers)
    one_sided = sum(at not in out[peer] for at, peers in enumerate(out) for peer in peers)
    lengths: Counter[int] = Counter()
    for _ in range(min(100, len(live))):
        lengths.update(distances(both, rng.randrange(len(live))).values())
    total = sum(count for hops, count in lengths.items() if hops)
    return Shape(
        nodes=len(live),
        links=(sum(map(len, out)) + one_sided) // 2,
        one_sided=one_sided,
        component=_largest(both) / len(live) if live else 1.0,
        clustering=_clustering(both),
        path=sum(hops * count for hops, count in lengths.items()) / total if total else 0.0,
        longest_path=max(lengths, default=0),
        in_degree=dict(sorted(Counter(in_degree[at] for at in range(len(live))).items())),
    )


def distances(out: Sequence[set[int]] | Sequence[list[int]], start: int) -> dict[int, int]:
    """The number of hops from ``start`` to each reachable node."""
    hops, reached = {start: 0}, [start]
    for node in reached:
        for peer in out[node]:
            if peer not in hops:
                hops[peer] = hops[node] + 1
                reached.append(peer)
    return hops


def _largest(both: list[set[int]]) -> int:
    left, largest = set(range(len(both))), 0
    while left:
        component = distances(both, left.pop())
        left.difference_update(component)
        largest = max(largest, len(component))
    return largest


def _clustering(both: list[set[int]]) -> float:
    total = 0.0
    for peers in both:
        if len(peers) > 1:
            linked = sum(len(both[peer] & peers) for peer in peers)
            total += linked / (len(peers) * (len(peers) - 1))
    return total / len(both) if both else 0.0
