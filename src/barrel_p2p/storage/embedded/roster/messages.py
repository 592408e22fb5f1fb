"""What hosts tell each other about their roster, and what each keeps on its disk.

Both are MessagePack arrays. So each field keeps its position, and a field that older files lack has a default.
"""

from __future__ import annotations

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from barrel_p2p.storage.embedded.roster.forks import Line
from barrel_p2p.storage.embedded.roster.roster import Number, Replicas, Roster, Zone

MAX_ANCESTORS: Final = 64  # A host of a roster that is forgotten becomes a donor, which is the safe side.

CatchUp = Literal["busy", "stuck", "done"]
Ancestors = Annotated[tuple[Number, ...], Meta(max_length=MAX_ANCESTORS)]


class Record(Struct, frozen=True, array_like=True):
    """What a host must not forget.

    Attributes:
        voter_id: Its identity as a voter.
        promised, accepted_in, accepted: Its votes on the next step of the roster.
        has_unmerged_states: It has states from outside the roster, which the voters have not copied yet.
        has_saved: Some host has saved a state.
        generation: The greatest of the rosters that it has known.
        ancestors: The parent of the roster's parent, and so on. The roster has all their states.
        forks: The rosters that the roster has replaced, see ``forks``.
        origin: The line from which the unmerged states are.
    """

    voter_id: Number
    roster: Roster | None = None
    promised: Number = 0
    accepted_in: Number = 0
    accepted: Roster | None = None
    has_unmerged_states: bool = False
    has_saved: bool = False
    generation: Number = 0
    ancestors: Ancestors = ()
    forks: Line = ()
    origin: Line = ()

    @property
    def floor(self) -> int:
        """The promise of each key that has no row."""
        return 0 if self.roster is None else self.roster.floor


class Status(Struct, frozen=True, array_like=True):
    """What a host says of itself. The first four fields are those of its ``Record``.

    Attributes:
        is_stored: Its identity and this step of the roster are on its disk.
        is_failing: Its disk has refused the last write.
        is_sure: ``has_saved`` has been compared with a majority since the host started.
        unused: It only keeps the later fields in their places.
        leaves: It is about to stop.
        replicas: How many replicas its program asks for.
        catch_up: How far it is with copying states, if it is one of the next voters.
        zone: Its option ``zone``.
        ancestors: Those of its ``Record``.
        has_stopped: This is its last status. It takes no further step until it has restarted.
        forks: Those of its ``Record``.
    """

    voter_id: Number
    roster: Roster | None
    has_unmerged_states: bool
    has_saved: bool
    is_stored: bool
    is_failing: bool
    is_sure: bool
    unused: bool
    leaves: bool
    replicas: Replicas
    catch_up: CatchUp
    zone: Zone = ""
    ancestors: Ancestors = ()
    has_stopped: bool = False
    forks: Line = ()


class Hello(Struct, frozen=True, array_like=True, tag="hello"):
    """Sent when the status changes. ``knows_you``: the sender has the status of the receiver.

    The driver adds ``cluster``, the final id of the sender's cluster, if it has one.
    """

    status: Status
    asks: bool
    knows_you: bool
    cluster: Annotated[str, Meta(max_length=64)] = ""


class Prepare(Struct, frozen=True, array_like=True, tag="prepare"):
    """The first phase of Paxos, about the step after ``step``."""

    step: tuple[Number, Number]
    ballot: Number


class Accept(Struct, frozen=True, array_like=True, tag="accept"):
    """The second phase."""

    step: tuple[Number, Number]
    ballot: Number
    roster: Roster


class Vote(Struct, frozen=True, array_like=True, tag="vote"):
    """The answer in either phase: the votes that are on the voter's disk now. ``grants``: it did as it was asked."""

    step: tuple[Number, Number]
    ballot: Number
    voter_id: Number
    grants: bool
    promised: Number
    accepted_in: Number
    accepted: Roster | None


Message = Hello | Prepare | Accept | Vote
