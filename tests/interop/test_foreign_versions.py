"""Each version of the Erlang library (``tests/foreign``), and the second dial that reaches the old one."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from barrel_p2p import Atom, AuthError, HandshakeError, NotConnected, client, send
from foreign import VERSIONS, ForeignNode
from foreign.auth import Exchange, OtherVersion
from harness.distribution.beside_foreign import COOKIE, ERL, as_alice, beside_foreign, meet
from harness.internals import kernel_of
from harness.logs import warnings_in
from harness.waiting import until

pytestmark = pytest.mark.asyncio_loop

each_version = pytest.mark.parametrize("version", VERSIONS.values(), ids=VERSIONS)
each_library = pytest.mark.parametrize("is_current", [False, True])
UNSUPPORTED = b"\x00\x16\x05\x00\x13unsupported_version"


@each_version
@pytest.mark.parametrize("dialer", ["alice", "erl"])
async def test_either_side_dials_and_messages_flow(tmp_path, caplog, version, dialer):
    async with beside_foreign(tmp_path, dialer, behaviour=version) as (alice, erl, channel):
        send(erl.pid(), "hello")
        assert (await channel.recv_message())[1] == "hello"
        assert kernel_of(alice).channel(ERL).auth_version == erl.behaviour.auth_version
        assert erl.refused_versions == ([3] if dialer == "alice" and not version else [])
        assert warnings_in(caplog) == []


# --- the second dial --------------------------------------------------------------------------------------------------


async def error_of_dial(alice, erl):
    with pytest.raises((AuthError, HandshakeError, NotConnected)) as caught:
        await alice.connect(ERL, await erl.listen())
    return caught.value


def answering(monkeypatch, *answers):
    """Let the acceptor end each exchange after the HELLO: with some bytes, or with None for a close without a word."""
    versions, answers = [], iter(answers)

    async def as_acceptor(exchange):
        _, hello = await exchange._receive(2)
        versions.append(hello[0])
        if answer := next(answers):
            exchange._wire.write(3, answer)
            await asyncio.Event().wait()
        raise OtherVersion(hello[0])

    monkeypatch.setattr(Exchange, "as_acceptor", as_acceptor)
    return versions


@pytest.mark.parametrize(
    ("answers", "reason"),
    [
        ([None, None], "closed"),
        ([None, UNSUPPORTED], "closed"),
        ([UNSUPPORTED, None], "closed"),
        ([UNSUPPORTED, UNSUPPORTED], "rejected:unsupported_version"),
        ([None, b"\x00\x10\x05\x00\x0duntrusted_key"], "rejected:untrusted_key"),
        ([b"\x00\x10\x05\x00\x0duntrusted_key"], "rejected:untrusted_key"),
    ],
)
async def test_the_error_is_that_of_the_version_which_the_peer_speaks(alice, monkeypatch, answers, reason):
    versions = answering(monkeypatch, *answers)
    async with ForeignNode(ERL, cookie=COOKIE) as erl:
        assert (await error_of_dial(alice, erl)).reason == reason
    assert versions == [3, 2][: len(answers)]


async def test_an_old_node_with_another_cookie_is_reported_for_its_cookie(alice):
    async with ForeignNode(ERL, cookie=COOKIE, forge_digest=True) as erl:
        assert (await error_of_dial(alice, erl)).reason == "bad_cookie"


async def test_a_silent_node_is_dialled_once(tmp_path):
    async with (
        as_alice(tmp_path, auth_handshake_timeout_ms=300) as alice,
        ForeignNode(ERL, cookie=COOKIE, is_current=True, instead={"hello": b""}) as erl,
    ):
        assert (await error_of_dial(alice, erl)).reason == "timeout"
        assert len(erl._wires) == 1


async def test_a_node_that_is_upgraded_gets_version_3_at_once(alice):
    async with ForeignNode(ERL, cookie=COOKIE) as old:
        await alice.connect(ERL, address := await old.listen())
        alice.disconnect(ERL)
    await asyncio.sleep(0)  # Its socket closes in the next turn.
    async with ForeignNode(ERL, cookie=COOKIE, key=old.key, is_current=True) as new:
        await new.listen(*address)
        await alice.connect(ERL)
        assert new.refused_versions == []


@pytest.mark.slow
async def test_a_connection_with_a_later_version_is_never_used_up(tmp_path, monkeypatch):
    monkeypatch.setattr("barrel_p2p.distribution.erlang_keepalive.MAX_PACKETS", 1)
    async with beside_foreign(tmp_path, behaviour={"is_current": True}, net_ticktime_ms=800) as (alice, _, channel):
        await until(lambda: channel.questions >= 2)
        assert alice.nodes() == [ERL]


# --- the overlay ------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@each_library
async def test_clients_of_a_full_node_displace_nobody_and_get_its_broadcasts_until_they_end(monkeypatch, is_current):
    monkeypatch.setattr("barrel_p2p.overlay.hyparview.links.NAME_ROUND", 0.05)

    async with ForeignNode(ERL, cookie=COOKIE, is_current=is_current) as erl, AsyncExitStack() as stack:
        erl.library.join()
        address = await erl.listen()
        clients = [client(cookie=COOKIE, peers={ERL: address}) for _ in range(6)]
        for each in clients:
            await stack.enter_async_context(each)
            await each.join(ERL)
        await until(lambda: all(each.members() == [ERL] for each in clients))
        await until(lambda: erl.library.receivers == {each.name for each in clients})
        erl.library.offer(Atom("db"), erl.pid())
        await until(lambda: all(each.registry.lookup(Atom("db")) for each in clients))
        assert set(erl.library.neighbours) == {each.name for each in clients[:5]}

        await clients[5].stop()
        await until(lambda: erl.library.receivers == set(erl.library.neighbours))


@pytest.mark.slow
@each_library
async def test_a_ready_node_has_the_services_of_members_that_only_its_contact_knows(tmp_path, is_current):
    other_name = Atom("other@127.0.0.1")
    async with (
        ForeignNode(ERL, cookie=COOKIE, is_current=is_current) as contact,
        ForeignNode(other_name, cookie=COOKIE, is_current=is_current) as other,
    ):
        contact.library.join()
        other.library.join()
        other.library.offer(Atom("db"), other.pid())
        contact.library.work.hear_of(other_name)
        peers = {ERL: await contact.listen(), other_name: await other.listen()}
        async with as_alice(tmp_path, contact_nodes=[ERL], peers=peers) as alice:
            await alice.wait_ready()
            assert [service.node for service in alice.registry.lookup(Atom("db"))] == [other_name]


@pytest.mark.slow
async def test_a_key_that_only_the_erlang_node_prunes_stays_and_causes_no_more_traffic(cluster):
    """79cb241 keeps only the last writer of a key, and prunes the key with that writer."""
    bob, alice = await cluster.neighbours("bob", "alice")
    async with ForeignNode(ERL, cookie=cluster.options("alice")["cookie"], is_current=True) as erl:
        theirs = erl.library.open_map("users")
        await meet(alice, erl)
        first, last = [await node.maps.aopen("users", prune_on_peer_down=True) for node in (alice, bob)]
        first["ann"] = 1
        await until(lambda: "ann" in last)
        last["ann"] = 2
        await until(lambda: first["ann"] == 2)
        await bob.stop()
        await until(lambda: bob.name not in alice.members())
        broadcasts = len(erl.library.broadcasts(theirs.name))

        for _ in range(5):
            theirs.replica.entries.clear()
            theirs.ask(alice.name)
            await until(theirs.contents)
            [(index, (key, (tag, value, dots)))] = theirs.replica.entries.items()
            assert sorted(node for node, _ in dots) == [alice.name, bob.name]
            theirs.replica.entries[index] = key, (tag, value, {dot: True for dot in dots if dot[0] == bob.name})
            requests = theirs.requests
            await first.synced()
            assert theirs.requests > requests
        assert dict(first) == {"ann": 2}
        assert len(erl.library.broadcasts(theirs.name)) == broadcasts
