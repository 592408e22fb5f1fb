"""Which evidence makes a node count as gone, for each policy."""

import pytest

from barrel_p2p import Atom
from barrel_p2p.membership.peer import Link, Peer, State

POLICIES = ["was_killed", "may_have_wrong_address", "has_closed_port", "is_not_listening", "has_exited"]


@pytest.mark.parametrize(
    ("state", "link", "dial_failure", "applying"),
    [
        (State.ALIVE, Link.ANSWERS, None, []),
        (State.DEAD, Link.SILENT, "silent", []),
        (State.ENDED, Link.ANSWERS, None, ["has_exited"]),
        (State.ALIVE, Link.CLOSED, None, ["was_killed", "has_closed_port"]),
        (State.ALIVE, Link.DIALLED_CLOSED, "closed", POLICIES[1:]),
        (State.UNKNOWN, Link.SILENT, "closed", ["is_not_listening", "has_exited"]),
    ],
)
def test_policies(state, link, dial_failure, applying):
    peer = Peer(Atom("shop@10.0.0.7"), state=state, link=link, dial_failure=dial_failure)
    assert [policy for policy in POLICIES if getattr(peer, policy)] == applying
