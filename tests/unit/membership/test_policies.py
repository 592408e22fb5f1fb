"""Which evidence makes a node count as gone, for each policy."""

import pytest

from barrel_p2p import Atom
from barrel_p2p.membership.peer import PathState, Peer, State

POLICIES = ["was_killed", "may_have_wrong_address", "has_closed_port", "is_not_listening", "has_exited"]


@pytest.mark.parametrize(
    ("state", "path", "dial_failure", "applying"),
    [
        (State.ALIVE, PathState.ANSWERS, None, []),
        (State.DEAD, PathState.SILENT, "silent", []),
        (State.ENDED, PathState.ANSWERS, None, ["has_exited"]),
        (State.ALIVE, PathState.CLOSED, None, ["was_killed", "has_closed_port"]),
        (State.ALIVE, PathState.DIALLED_CLOSED, "closed", POLICIES[1:]),
        (State.UNKNOWN, PathState.SILENT, "closed", ["is_not_listening", "has_exited"]),
    ],
)
def test_policies(state, path, dial_failure, applying):
    peer = Peer(Atom("shop@10.0.0.7"), state=state, path=path, dial_failure=dial_failure)
    assert [policy for policy in POLICIES if getattr(peer, policy)] == applying
