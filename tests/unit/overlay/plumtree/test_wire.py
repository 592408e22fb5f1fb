"""The messages of the broadcast: recorded from Erlang nodes, encoded for them, and malformed."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from barrel_p2p.overlay.plumtree.events import Gossip, Graft, IHave, Message, Prune
from barrel_p2p.overlay.plumtree.wire import MAX_ID, PlumtreeWire
from barrel_p2p.term.codec import Codec, encode
from barrel_p2p.term.types import Atom, Fun
from harness import paths

VECTORS = json.loads((paths.VECTORS / "overlay.json").read_text())["messages"]
BROADCAST = [vector for vector in VECTORS if vector["term"].startswith("{'$barrel_p2p_plumtree'")]
ALICE, BOB, CAROL = Atom("alice@127.0.0.1"), Atom("bob@127.0.0.1"), Atom("carol@host")
ID = bytes(range(32))


def from_alice(*body: Any) -> tuple[Any, ...]:
    return (Atom("$barrel_p2p_plumtree"), (*body, ALICE))


@pytest.mark.parametrize("vector", BROADCAST, ids=lambda vector: vector["term"][:60])
def test_a_message_of_an_erlang_node_is_decoded_and_encoded_to_the_same_bytes(vector: dict[str, str]) -> None:
    codec = Codec()
    sent = bytes.fromhex(vector["hex"])
    message = PlumtreeWire(vector["to"]).decode(codec.decode_prefix(sent)[0], Atom(vector["from"]))
    assert message is not None
    assert codec.encode(PlumtreeWire(vector["from"]).encode(message)) == sent


@pytest.mark.parametrize(
    "message", [Gossip(ID, "chat", b"hi", 8, encode(b"hi")), IHave(ID), Graft(ID), Prune()], ids=repr
)
def test_an_encoded_message_is_decoded(message: Message) -> None:
    assert PlumtreeWire(BOB).decode(PlumtreeWire(ALICE).encode(message), ALICE) == message


@pytest.mark.parametrize(
    ("term", "reason"),
    [
        (None, "not an envelope"),
        ((Atom("$barrel_p2p_plumtree"),), "not an envelope"),
        ((Atom("$barrel_p2p_plumtree"), [Atom("prune"), ALICE]), "not an envelope"),
        ((Atom("$barrel_p2p_plumtree"), ()), "unknown message"),
        (from_alice(Atom("flood"), ID), "unknown message"),
        (from_alice("ihave", ID), "unknown message"),
        (from_alice({}, ID), "unknown message"),
        (from_alice(Atom("prune"), ID), "wrong number of fields"),
        (from_alice(Atom("ihave")), "wrong number of fields"),
        (from_alice(Atom("gossip"), ID, Atom("tag")), "wrong number of fields"),
        ((Atom("$barrel_p2p_plumtree"), (Atom("prune"), CAROL)), "claimed sender is not the peer"),
        ((Atom("$barrel_p2p_plumtree"), (Atom("prune"), b"alice@127.0.0.1")), "claimed sender is not the peer"),
        (from_alice(Atom("ihave"), 7), "not an id"),
        (from_alice(Atom("ihave"), b""), "not an id"),
        (from_alice(Atom("graft"), bytes(MAX_ID + 1)), "not an id"),
        (from_alice(Atom("gossip"), [], Atom("tag"), 1), "not an id"),
        (from_alice(Atom("gossip"), ID, b"tag", 1), "tag is not an atom"),
    ],
)
def test_malformed_messages_are_dropped_and_counted(term: Any, reason: str) -> None:
    wire = PlumtreeWire(BOB)
    assert wire.decode(term, ALICE) is None
    assert wire.dropped == {reason: 1}


def test_a_payload_that_can_not_be_forwarded_is_dropped() -> None:
    wire = PlumtreeWire(BOB)
    assert wire.decode(from_alice(Atom("gossip"), b"id", Atom("t"), [Fun(b"u")]), ALICE) is None
    assert wire.dropped == {"payload that can't be passed on": 1}


leaves = st.none() | st.booleans() | st.integers() | st.binary(max_size=40) | st.sampled_from([ALICE, BOB])
leaves |= st.sampled_from([*map(Atom, ("gossip", "ihave", "graft", "prune", "$barrel_p2p_plumtree"))])
terms = st.recursive(leaves, lambda inner: st.lists(inner, max_size=5) | st.lists(inner, max_size=5).map(tuple))


@pytest.mark.slow
@given(terms | st.builds(lambda body: from_alice(*body), st.lists(terms, max_size=5)))
def test_no_term_raises_an_exception(term: Any) -> None:
    wire = PlumtreeWire(BOB)
    message = wire.decode(term, ALICE)
    assert message is not None or sum(wire.dropped.values()) == 1
