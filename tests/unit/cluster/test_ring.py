"""The ring of partitions while members come and go."""

from __future__ import annotations

import random

from barrel_p2p.cluster.placement.rendezvous import Ring, owners
from barrel_p2p.term.types import Atom

ME = Atom("me@h")


def test_the_ring_keeps_up_with_the_members_and_moves_no_more_than_it_must() -> None:
    rng = random.Random(1)
    members = [ME]
    ring = Ring(ME, lambda: members)
    for _ in range(200):
        node = Atom(f"n{rng.randrange(9)}@h")
        before = ring.owners.copy()
        if node in members:
            members.remove(node)
            ring.remove(node)
            moved = [part for part in range(64) if before[part] == node]
        else:
            members.append(node)
            ring.add(node)
            moved = [part for part in range(64) if ring.owners[part] == node]
        assert [part for part in range(64) if ring.owners[part] != before[part]] == moved
        assert ring.owners == [owners(members, part, 1)[0] for part in range(64)]
    ring.add(node)
    before = ring.owners.copy()
    ring.add(node)
    ring.remove(Atom("stranger@h"))
    assert ring.owners == before
