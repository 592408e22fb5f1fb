"""``rex``, the server for Erlang's older remote calls. The newer ones (``erpc``) spawn over the distribution.

``rpc:block_call``, ``rpc:server_call``, ``rpc:sbcast`` and programs written in C (``ei_rpc``) send to it. Every Erlang
node also asks it after connecting whether this node has ``erpc`` (``features_request``).

The server follows OTP's ``rpc.erl``, with two departures. Only exported functions run; all others are ``undef``. A
``block_call`` runs in a process of its own, so it blocks other block calls but not the server.
"""

from __future__ import annotations

from collections import deque
from typing import Any, Final

from barrel_p2p.distribution.remote.exports import ERROR, RETURN, THROW, Outcome, outcome_of
from barrel_p2p.distribution.remote.guests import TooManyGuests
from barrel_p2p.distribution.remote.own_answers import MAX_WAITING
from barrel_p2p.distribution.remote.spawner import Spawner
from barrel_p2p.errors import EncodeError
from barrel_p2p.process.api import send
from barrel_p2p.process.call import reply_address
from barrel_p2p.process.current import current
from barrel_p2p.process.process import Process
from barrel_p2p.process.reasons import KILLED, is_word
from barrel_p2p.servers.gen_server import GenServer
from barrel_p2p.servers.results import NOREPLY
from barrel_p2p.term.size import weigh
from barrel_p2p.term.types import Atom, Pid

REX: Final = Atom("rex")
BADRPC: Final = Atom("badrpc")
EXIT: Final = Atom("EXIT")
SYSTEM_LIMIT: Final = Atom("system_limit")

MAX_BLOCKED = 1_000  # block calls that wait for their turn; it bounds the memory
MAX_BLOCKED_BYTES = 64 << 20  # of all these calls


class Rex(GenServer):
    """Runs each call in a process of its own."""

    max_mailbox = MAX_WAITING

    async def init(self, spawner: Spawner) -> None:
        self._spawner = spawner
        self._runtime = spawner.runtime
        self._blocked: deque[tuple[Any, Any, int]] = deque()  # each with its size
        self._blocked_bytes = 0
        self._blocking = False

    def get_state(self) -> Any:
        return {}

    async def handle_call(self, request: Any, from_: Any) -> Any:
        if not _is_call(request):
            return NOREPLY  # as OTP does
        if request[0] == "call":
            self._start(request, from_)
        elif request[0] == "block_call":
            size = weigh(request)
            if len(self._blocked) >= MAX_BLOCKED or (self._blocked and self._blocked_bytes + size > MAX_BLOCKED_BYTES):
                return (BADRPC, (EXIT, SYSTEM_LIMIT))
            self._blocked.append((request, from_, size))
            self._blocked_bytes += size
            self._next_blocked()
        return NOREPLY

    async def handle_cast(self, request: Any) -> None:
        if _is_call(request) and request[0] == "cast":
            self._start(request, None)

    async def handle_info(self, message: Any) -> None:
        if not (isinstance(message, tuple) and len(message) == 2 and isinstance(message[0], Pid)):
            return
        sender, request = message
        if request == "features_request":
            send(sender, (Atom("features_reply"), self._runtime.name, [Atom("erpc")]))
        elif _is_call(request) and request[0] == "call":
            self._start(request, (REX, sender))
        elif isinstance(request, tuple) and len(request) == 3 and isinstance(request[1], Atom):
            what, name, content = request
            if what not in ("sbcast", "send"):
                return
            node = self._runtime.name
            if self._runtime.find_name(name) is None:
                send(sender, (REX, node, (Atom("nonexisting_name"), name)))
            elif what == "send":
                send(name, (sender, content))
            else:
                send(name, content)
                send(sender, (REX, node, node))

    # --- running ----------------------------------------------------------------------------------------------------

    def _next_blocked(self) -> None:
        while self._blocked and not self._blocking:
            request, from_, size = self._blocked.popleft()
            self._blocked_bytes -= size
            self._blocking = self._start(request, from_, blocking=True)

    def _start(self, request: Any, to: Any, *, blocking: bool = False) -> bool:
        """Start the process of a call. Returns False if there are too many already."""
        _, module, function, args, leader = request
        runtime = self._runtime
        try:
            args = (module, function, args, to)
            process = self._spawner.guests.spawn(REX, self._run, args, leader=self._spawner.leader(leader))
        except TooManyGuests:
            self._reply(current.get(), to, (BADRPC, (EXIT, SYSTEM_LIMIT)))
            return False

        def ended(reason: Any) -> None:
            if not is_word(reason, "normal"):  # it was ended before it could answer
                try:
                    self._reply(None, to, (BADRPC, (EXIT, reason)))
                except EncodeError:  # the exit reason has no form as a term
                    self._reply(None, to, (BADRPC, (EXIT, KILLED)))
            if blocking:
                self._blocking = False
                self._next_blocked()

        runtime.watch(process.pid, ended)
        return True

    async def _run(self, module: Any, function: Any, args: Any, to: Any) -> None:
        outcome = await self._spawner.exports.execute(module, function, args, _node_of(to), is_cast=to is None)
        try:
            self._reply(current.get(), to, _as_rpc(outcome))
        except EncodeError as error:
            self._reply(current.get(), to, _as_rpc(outcome_of(error)))

    def _reply(self, sender: Process | None, to: Any, value: Any) -> None:
        """Answer ``{Pid, Tag}`` of a gen_server call, ``{rex, Pid}`` of a bare message, or nobody (a cast)."""
        if to is not None:
            address, tag = (to[1], REX) if to[0] == REX else (reply_address(*to), to[1])
            self._runtime.send(sender, address, (tag, value))


def _node_of(to: Any) -> Atom | None:
    """The node that gets the answer. A cast names none."""
    match to:
        case (Pid() as caller, _) | (_, Pid() as caller):
            return caller.node
    return None


def _is_call(request: Any) -> bool:
    return isinstance(request, tuple) and len(request) == 5


def _as_rpc(outcome: Outcome) -> Any:
    """The result that ``rpc:call`` returns for an outcome."""
    kind = outcome[0]
    if kind in (RETURN, THROW):
        return outcome[1]
    return (BADRPC, (EXIT, outcome[1:] if kind == ERROR else outcome[1]))
