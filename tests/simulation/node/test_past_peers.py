"""What a node keeps of past peers has an end, and is not looked through again and again."""

import asyncio

from barrel_p2p import Atom
from barrel_p2p.distribution.connect.connections import MAX_AWAY_CLIENTS
from barrel_p2p.net.discovery.contacts import Contact, Contacts
from barrel_p2p.overlay import service as overlay
from harness.costs import work_of
from harness.internals import kernel_of, service_of
from harness.stories import story


@story
async def test_the_addresses_of_past_contacts_are_forgotten_and_those_of_the_user_stay(world, monkeypatch):
    pods = [Atom(f"shop@pod-{number}.test") for number in range(5)]
    answers = iter(pods)

    async def find_next_pod(contacts):
        return [Contact(next(answers), ("10.9.9.9", 9100))]

    host = await world.start("shop")
    monkeypatch.setattr(Contacts, "find", find_next_pod)  # The simulator has no name server.
    monkeypatch.setattr(overlay, "MAX_FOUND", 2)
    addresses = host.node._addresses
    for pod in pods:
        await host.run(service_of(host.node, overlay.Overlay).look_up_contacts)
        await asyncio.sleep(0.01)
        if pod == pods[1]:
            addresses[pod] = ("10.8.8.8", 9100)  # as ``connect`` does
    assert list(addresses) == [pods[1], *pods[-2:]]


@story
async def test_a_lost_client_costs_no_look_at_the_lost_members(world):
    connections = kernel_of((await world.start("shop")).node).connections
    clients = [Atom(f"client-{number:032x}@h") for number in range(MAX_AWAY_CLIENTS + 2)]
    members = [Atom(f"pod-{number}@h") for number in range(100)]

    def lose(*names):
        for name in names:
            connections._record_away(name, "it is gone")

    lose(*clients[:-2])
    among_clients = work_of(lambda: lose(clients[-2])).calls
    lose(*members)
    assert work_of(lambda: lose(clients[-1])).calls == among_clients
    assert [name for name in clients + members if "gone" not in connections.away(name)] == clients[:2]


@story
async def test_a_failure_is_forgotten_unless_it_repeats(world, monkeypatch):
    monkeypatch.setattr("barrel_p2p.distribution.connect.connections.AWAY_S", 10)
    connections = kernel_of((await world.start("shop")).node).connections
    for name in ("dialled", "past", "dialled", "new"):
        connections._record_away(Atom(f"{name}@h"), "it is gone")
        await asyncio.sleep(6)
    assert ["gone" in connections.away(Atom(f"{name}@h")) for name in ("past", "dialled", "new")] == [False, True, True]
