"""How this node becomes known to the ``global`` of Erlang nodes, and exchanges names with them.

OTP's ``global`` keeps all names on each node, and a change locks every node that it *knows*. Two nodes get to know each
other in a session, which begins when their connection opens. If Python members answered those sessions, each change on
Erlang would wait for all of them. So this node ignores them, and *joins* the Erlang nodes by itself, once its program
has used a name. Each connected Erlang node, a key of ``core.erlang``, is in one of these states::

    UNUSED       The program has used no name yet. This node begins no exchange.
    DUE          The node must be joined, and the present attempt, if any, doesn't cover it.
    ATTEMPTED    The present attempt covers it.
    SETTLED      It is joined, or it can't be: it runs no ``global``, shares no names, or is ``unsupported``.

``core.unjoined`` has the nodes that are DUE or ATTEMPTED, and ``_attempted`` has the latter. One task makes attempts
until all are SETTLED. It is a task of ``coroutines.py``, which ``Core`` drives with events, and not one of asyncio.
An attempt covers all nodes that are due at its beginning::

    1. ask     ``info``: does the node run ``global``, and which Erlang nodes does it know?
               If one of those isn't connected, dial it and begin again, because the lock must cover all.
    2. lock    all Erlang nodes, so that no name changes meanwhile
    3. read    ``ets:tab2list(global_names)``: the node's names
    4. greet   ``new_nodes`` and ``in_sync``: the node knows this one from now on, and sends it each change
    5. merge   take its names, resolve clashes, and ``register`` our names there
    6. end     unlock, and keep the channels to those nodes open

A node that doesn't answer in time, or a lock that is refused, leaves work for another attempt after a random pause.
Any node becomes DUE again when it has forgotten this one (``remove_connection``), or has met further Erlang nodes. Its
connection stays, because the overlay needs it. For the same reason this node reports no lost connections.

Invariant: ``_attempted`` is a part of ``core.unjoined``, which is a part of ``core.erlang``.
Invariant: the task runs while a node is DUE or ATTEMPTED, and the program's operations wait exactly as long.
Invariant: an attempt settles only nodes that are still ATTEMPTED. So a node that became DUE meanwhile is joined again.
Invariant: names are read and written only under the lock.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Hashable
from functools import partial
from operator import eq
from typing import Any, Final

from barrel_p2p.global_names import wire
from barrel_p2p.global_names.core import Core, Entry
from barrel_p2p.global_names.coroutines import TIMEOUT, Answers, Receive, Task, sleep
from barrel_p2p.global_names.erlang.channels import keep_connected
from barrel_p2p.global_names.erlang.holders import displace, withdraw
from barrel_p2p.global_names.erlang.internals import INFO, PYTHON_VERSION, TABLE, Row, server_state, table_rows
from barrel_p2p.global_names.events import Connect, Done, Resolve
from barrel_p2p.global_names.wire import LockId, Resolution
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import Atom, Pid

RETRY: Final = Backoff(0.125, 4.0)  # The longest random pause. It grows, because all members join a new node at once.


class Joins:
    """Joins the Erlang nodes.

    Args:
        apply: Takes in the names that two Erlang nodes have merged in a session, with that session's lock.

    Attributes:
        unsupported: The nodes whose ``global`` has an unknown form, each with the text of an error.
    """

    def __init__(self, core: Core, apply: Callable[[Resolution, LockId | None], None]) -> None:
        self._core = core
        self._apply = apply
        self._has_used_names = False
        self._task: Task | None = None
        self._operations: dict[Any, None] = {}  # that wait for the task
        self._attempted: dict[Atom, None] = {}  # until the node is settled or due, or the next attempt begins
        self.unsupported: dict[Atom, str] = {}  # until the node is down

    def names_used(self, op: Any) -> None:
        """The program uses a name. Its operation ``op``, if any, gets ``Done`` when all nodes are settled."""
        if not self._has_used_names:
            self._has_used_names = True
            for node in self._core.erlang:
                self._make_due(node)
        if op is not None:
            self._operations[op] = None
        if self._task is None:
            self._finish_operations()

    def abandon(self, op: Any) -> None:
        self._operations.pop(op, None)

    def node_up(self, node: Atom) -> None:
        self._core.erlang[node] = None
        self._make_due(node)

    def node_down(self, node: Atom) -> None:
        self._core.erlang.pop(node, None)
        self.unsupported.pop(node, None)
        self._settle(node)

    def dial_ended(self, node: Atom) -> None:
        """A ``Connect`` has ended, with or without a connection."""
        if self._task is not None:
            self._core.deliver(self._task, node)

    def heard(self, node: Atom, message: Any) -> None:
        """Take a cast or a plain message of a connected Erlang node. Those of sessions are ignored."""
        core = self._core
        match message:
            case ("remove_connection", _):
                core.cast(node, (Atom("in_sync"), core.me, True))  # Else its ``global:sync()`` would wait.
                self._make_due(node)
            case ("new_nodes", _, ops, external, known, extra):
                resolution = wire.resolution(ops, known, external)
                if resolution is not None:
                    self._apply(resolution, wire.session_lock(extra))
                    self._make_due(node)  # The next change must reach its new peers too.

    def _make_due(self, node: Atom) -> None:
        if not self._has_used_names:
            return
        self._core.unjoined[node] = None
        self._attempted.pop(node, None)
        if self._task is None:
            self._task = self._core.start(self._run())

    def _settle(self, node: Atom) -> None:
        self._core.unjoined.pop(node, None)
        self._attempted.pop(node, None)

    def _finish_operations(self) -> None:
        for op in self._operations:
            self._core.emit(Done(op, True))
        self._operations.clear()

    # --- attempts -----------------------------------------------------------------------------------------------------

    async def _run(self) -> None:
        core = self._core
        dialled: set[Atom] = set()  # Each is dialled once, so that a node out of reach holds nothing up.
        pause = 0.0
        while core.unjoined:
            self._attempted = dict(core.unjoined)
            unconnected = await self._ask_for_peers()
            to_dial = sorted(unconnected - dialled)[: wire.MAX_KNOWN - len(dialled)]
            if to_dial:
                dialled.update(to_dial)
                await self._dial(to_dial)
                continue
            if self._attempted:
                await self._exchange_names()
            if core.unjoined:
                pause = RETRY.after(pause)
                await sleep(core.rng.uniform(0, pause))
        self._task = None
        self._finish_operations()

    async def _ask_for_peers(self) -> set[Atom]:
        """Step 1. Return the Erlang nodes that still need a channel. Their leases would bring it only after seconds."""
        core = self._core
        peers: set[Atom] = set()
        replies = await core.call(list(self._attempted), INFO)
        for node in list(self._attempted):
            state = server_state(replies.get(node))
            if node not in replies:  # It has no name server.
                self._settle(node)
            elif replies[node] is TIMEOUT:  # It is DUE again.
                del self._attempted[node]
            elif state is None:
                self._give_up(node, "the state of global_name_server")
            elif not state.connect_all:
                core.log(logging.WARNING, f"global: {node} shares no names, because it has -connect_all false")
                self._settle(node)
            else:
                peers.update(state.erlang_nodes)
        return {node for node in peers if node not in core.erlang and core.is_foreign(node)}

    async def _dial(self, nodes: list[Atom]) -> None:
        for node in nodes:
            self._core.emit(Connect(node))
        for node in nodes:
            await Receive(partial(eq, node))

    async def _exchange_names(self) -> None:
        """Steps 2 to 6."""
        core = self._core
        lock = (wire.GLOBAL, [core.pid])  # A requester of its own, so that this node's changes of names wait for it.
        nodes = sorted({*self._attempted, *core.joined})
        boss = nodes[-1]  # All who compete for the lock begin there.
        held = await core.acquire(lock, [boss], [core.me, *nodes])
        if not held:
            return
        tables = await self._read_tables()
        for node in tables:
            self._greet(node)
        await self._take_names(tables)
        for node, rows in tables.items():
            await self._give_names(node, rows)
        core.release(lock, held)
        await keep_connected(core)
        for node in tables.keys() & self._attempted.keys():
            self._settle(node)

    def _greet(self, node: Atom) -> None:
        """Send what would end a session in which no name has changed."""
        core = self._core
        is_python = False
        core.connected[node] = is_python
        core.learn(node, wire.VERSION)
        core.cast(node, (Atom("new_nodes"), core.me, [], [], [(core.me, PYTHON_VERSION)], []))
        core.cast(node, (Atom("in_sync"), core.me, True))

    async def _read_tables(self) -> dict[Atom, list[Row]]:
        tables = {}
        replies = await self._core.apply(list(self._attempted), "ets", "tab2list", TABLE)
        for node, reply in replies.items():
            if node not in self._attempted or reply is TIMEOUT:
                continue
            rows = table_rows(reply)
            if rows is None:
                self._give_up(node, "the table global_names")
            else:
                tables[node] = rows
        return tables

    def _give_up(self, node: Atom, what: str) -> None:
        text = f"{what} on {node} has an unknown form. Run OTP 27 to 29 there, or turn erlang_global off"
        self._core.log(logging.ERROR, f"global: {text}")
        self.unsupported[node] = text
        self._settle(node)

    # --- names --------------------------------------------------------------------------------------------------------

    async def _take_names(self, tables: dict[Atom, list[Row]]) -> None:
        """The tables are the truth about the processes of their nodes."""
        core = self._core
        listed: dict[tuple[Hashable, Pid], tuple[Atom, Row]] = {}  # each name of a process, with a node that lists it
        for node, rows in tables.items():
            for row in rows:
                name, pid, _ = row
                listed[term_key(name), pid] = node, row
        for key, entry in list(core.names.entries.items()):
            if entry.pid.node in tables and (key, entry.pid) not in listed:
                core.names.delete(entry.name)
        for node, row in listed.values():
            await self._take_name(node, row)

    async def _take_name(self, erlang: Atom, row: Row) -> None:
        """Take a row of an Erlang node's table. Each Python node resolves only the clashes of its own processes."""
        core = self._core
        name, pid, method = row
        ours = core.names.find(name)
        if pid.node == core.me and ours is None:  # Erlang has named our process before this node took part.
            core.insert(name, pid, method, core.pid)
        if not core.is_foreign(pid.node):  # Python members tell each other their names.
            return
        if ours is not None and ours.pid.node == core.me:  # An Erlang process and one of ours have the name.
            winner = await self._settle_clash(erlang, row, ours)
            if winner != pid:
                return
        if pid.node in core.erlang and core.where(name) != pid:  # Its node may have gone during the clash.
            core.insert(name, pid, method, core.pid)

    async def _settle_clash(self, erlang: Atom, row: Row, ours: Entry) -> Any:
        """Take the name from each loser, and return the winner. If that is neither process, both have lost."""
        core = self._core
        name, pid, method = row
        winner = await self._resolve(ours, pid, method)
        if winner != ours.pid:
            core.withdraw(name, ours.pid, None)
        if winner != pid:
            await displace(core, name, pid, erlang)
            await withdraw(core, name, pid)
        return winner

    async def _resolve(self, ours: Entry, theirs: Pid, method: Any) -> Any:
        """As in OTP, the node with the smaller name runs its function. If it fails to, the peer's process wins."""
        core = self._core
        number = core.number()
        # As in OTP, the function gets the other node's process first, and then that of the node that runs it.
        if theirs.node < core.me and theirs.node in core.erlang:
            core.emit(Resolve(number, theirs.node, method, ours.name, ours.pid, theirs))
        else:
            core.emit(Resolve(number, core.me, ours.method, ours.name, theirs, ours.pid))
        # The verdict arrives as this node's answer to that number, wherever the function has run.
        verdicts = await Answers(missing={number: core.me})
        return verdicts.get(core.me, theirs)

    async def _give_names(self, node: Atom, rows: list[Row]) -> None:
        """Register the names of this node's processes that the node's table lacks."""
        core = self._core
        listed = {term_key(name): pid for name, pid, _ in rows}
        last_call = Answers()
        for key, entry in core.names.entries.items():
            if entry.pid.node == core.me and listed.get(key) != entry.pid:
                last_call = core.call([node], (Atom("register"), entry.name, entry.pid, entry.method))
        await last_call  # The node handles the requests in order, even if its answer comes too late.
