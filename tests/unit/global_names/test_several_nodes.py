"""Several machines over a simulated network: clashes, and changes while a node joins."""

from __future__ import annotations

import pytest

from barrel_p2p.global_names.wire import ResolveName
from harness.global_names.global_world import GlobalWorld
from harness.names import nth


@pytest.mark.parametrize("mesh", [True, False])
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("between", "abc")
@pytest.mark.parametrize("method", ["random_exit_name", "random_notify_name", "notify_all_name"])
def test_the_loser_is_told_by_way_of_the_node_that_reaches_both(
    mesh: bool, seed: int, between: str, method: ResolveName
) -> None:
    world = GlobalWorld(seed, "abc", mesh=mesh)
    one, other = (world[name] for name in "abc" if name != between)
    world.separate(one.name[0], other.name[0])
    world.connect(one.name, world[between].name)
    world.run(60)
    pids = {member: member.spawn() for member in (one, other)}
    one.register(nth(seed), pids[one], method)
    world.run(60)
    other.register(nth(seed), pids[other], method)
    world.run(60)
    assert one.done == other.done == {1: True}
    world.connect(other.name, world[between].name)
    world.run(60)
    losers = [one, other] if method == "notify_all_name" else [other]
    for member in (one, other):
        killed, told = pids[member] not in member.alive, member.told.count(pids[member])
        assert (killed, told) == (member in losers and method == "random_exit_name", member in losers and not killed)
    world.apart.clear()
    world.connect(one.name, other.name)
    world.run(60)
    world.check_settled()


@pytest.mark.parametrize("mesh", [True, False])
@pytest.mark.parametrize("seed", range(20))
def test_a_name_that_is_taken_away_while_a_node_joins_stays_away(mesh: bool, seed: int) -> None:
    world = GlobalWorld(seed, "abc", mesh=mesh)
    a, b, c = world.members
    world.connect(a, b)
    world.run(30)
    owner = world["a"]
    owner.register(nth(seed), owner.spawn())
    world.run(30)
    for other in (a, b):
        world.connect(c, other)
    while world["c"].machine.whereis(nth(seed)) is None:
        world.run(0.01)
    op = owner.unregister(nth(seed))
    world.run(60)
    assert owner.done[op] and not any(member.machine.registered for member in world.members.values())


@pytest.mark.parametrize("mesh", [True, False])
@pytest.mark.parametrize("seed", range(20))
def test_a_name_given_to_a_process_of_a_node_that_joins_stays(mesh: bool, seed: int) -> None:
    world = GlobalWorld(seed, "ab", mesh=mesh)
    user, owner = world.rng.sample(list(world.members.values()), 2)
    world.connect(user.name, owner.name)
    while owner.name not in user.peers:  # The process of a node without a connection gets no name.
        world.run(0.001)
    world.run(world.rng.random())
    pid = owner.spawn()
    op = user.register(nth(seed), pid)
    world.run(60)
    assert user.done[op] and {member.machine.whereis(nth(seed)) for member in (user, owner)} == {pid}


@pytest.mark.parametrize("mesh", [True, False])
@pytest.mark.parametrize("change", ["give", "take", "move"])
@pytest.mark.parametrize("seed", range(10))
def test_a_change_whose_maker_dies_is_made_on_all_nodes_or_on_none(seed: int, change: str, mesh: bool) -> None:
    world = GlobalWorld(seed, "abcd", mesh=mesh)
    members = list(world.members.values())
    for i, one in enumerate(members):
        for other in members[:i]:
            world.connect(one.name, other.name)
    world.run(60)
    a, b, _, maker = members
    before = None if change == "give" else a.spawn()
    after = None if change == "take" else b.spawn()
    if before is not None:
        a.register(nth(seed), before)
        world.run(60)
    maker.register(nth(seed), after, anew=True) if after is not None else maker.unregister(nth(seed))
    world.speed = 0.2
    while all(member.machine.whereis(nth(seed)) == before for member in members[:3]):
        world.run(0.001)
    world.kill("d")
    world.run(60)
    world.check_settled()
    assert len({member.machine.whereis(nth(seed)) for member in members[:3]}) == 1


@pytest.mark.slow
@pytest.mark.parametrize("mesh", [True, False])
@pytest.mark.parametrize("seed", range(3))
def test_changes_on_all_nodes_of_a_slow_network_each_have_their_turn(mesh: bool, seed: int) -> None:
    world = GlobalWorld(seed, "abcd", mesh=mesh)
    members = list(world.members)
    for i, node in enumerate(members):
        for other in members[:i]:
            world.connect(node, other)
    world.run(60)
    world.speed = 0.1
    asked = {member: (member.register(0, member.spawn()), world.now) for member in world.members.values()}
    for _ in range(1000):
        world.run(0.1)
        for member, (op, since) in asked.items():
            if op in member.done:
                asked[member] = (member.register(f"{member.name} {op}", member.spawn()), world.now)
            else:
                assert world.now - since < 10, f"{member.name} has waited too long"
