"""How this node becomes known to the ``global`` of Erlang nodes, and exchanges names with them.

OTP's sessions only begin when a channel opens. So every member would take part, and Erlang's changes would wait for all
of them. This node *joins* by itself instead, once its program has used a name::

    info                              ->  whether the node runs ``global``, and the Erlang nodes that it knows
      [these are dialled; all Erlang nodes are locked from here]
    ets:tab2list(global_names)        ->  its names
    new_nodes [this node], in_sync    ->  it knows this node from now on
      [clashes are resolved]
    register | unregister             ->  our names, and the verdicts

An Erlang node that forgets this one (``remove_connection``) is joined again. The channel stays, because the overlay
needs it. For the same reason this node reports no lost connections.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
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
    """``apply(resolution, lock)`` takes in the outcome of a session between two Erlang nodes.

    Attributes:
        unsupported: The nodes whose ``global`` has an unknown form, each with the text of an error.
    """

    def __init__(self, core: Core, apply: Callable[[Resolution, LockId | None], None]) -> None:
        self._core = core
        self._apply = apply
        self._has_used_names = False
        self._task: Task | None = None
        self._operations: dict[Any, None] = {}  # that wait for the task
        # An entry stays until the attempt ends.
        self._joining_nodes: dict[Atom, None] = {}  # of this attempt, unless they have gone or must be asked again
        self.unsupported: dict[Atom, str] = {}  # until the node is down

    def ask(self, op: Any) -> None:
        """Join all Erlang nodes from now on. ``op``, if any, is done when none is left to join."""
        if not self._has_used_names:
            self._has_used_names = True
            for node in self._core.erlang:
                self._join(node)
        if op is not None:
            self._operations[op] = None
        if self._task is None:
            self._finish_operations()

    def abandon(self, op: Any) -> None:
        self._operations.pop(op, None)

    def node_up(self, node: Atom) -> None:
        self._core.erlang[node] = None
        self._join(node)

    def node_down(self, node: Atom) -> None:
        self._core.erlang.pop(node, None)
        self.unsupported.pop(node, None)
        self._end_join(node)

    def dialled(self, node: Atom) -> None:
        if self._task is not None:
            self._core.deliver(self._task, node)

    def heard(self, node: Atom, message: Any) -> None:
        """Take a cast or a plain message of an Erlang node. Those of sessions are ignored."""
        core = self._core
        match message:
            case ("remove_connection", _):
                core.cast(node, (Atom("in_sync"), core.me, True))  # Else its ``global:sync()`` would wait.
                self._join(node)
            case ("new_nodes", _, ops, external, known, extra):
                resolution = wire.resolution(ops, known, external)
                if resolution is not None:
                    self._apply(resolution, wire.session_lock(extra))
                    self._join(node)  # The next change must reach its new peers too.

    def _join(self, node: Atom) -> None:
        if not self._has_used_names:
            return
        self._core.unjoined[node] = None
        self._joining_nodes.pop(node, None)
        if self._task is None:
            self._task = self._core.start(self._run())

    def _end_join(self, node: Atom) -> None:
        self._core.unjoined.pop(node, None)
        self._joining_nodes.pop(node, None)

    def _finish_operations(self) -> None:
        for op in self._operations:
            self._core.emit(Done(op, True))
        self._operations.clear()

    # --- attempts -----------------------------------------------------------------------------------------------------

    async def _run(self) -> None:
        core = self._core
        dialled: set[Atom] = set()
        pause = 0.0
        while core.unjoined:
            self._joining_nodes = dict(core.unjoined)
            missing = sorted(await self._ask_for_peers() - dialled)[: wire.MAX_KNOWN - len(dialled)]
            if missing:
                dialled.update(missing)
                await self._dial(missing)
                continue
            if self._joining_nodes:
                await self._exchange_names()
            if core.unjoined:
                pause = RETRY.after(pause)
                await sleep(core.rng.uniform(0, pause))
        self._task = None
        self._finish_operations()

    async def _ask_for_peers(self) -> set[Atom]:
        """Return the Erlang nodes that still need a channel. Their leases would bring it only after seconds."""
        core = self._core
        peers: set[Atom] = set()
        replies = await core.call(list(self._joining_nodes), INFO)
        for node in list(self._joining_nodes):
            state = server_state(replies.get(node))
            if node not in replies:  # It has no name server.
                self._end_join(node)
            elif replies[node] is TIMEOUT:
                del self._joining_nodes[node]
            elif state is None:
                self._give_up(node, "the state of global_name_server")
            elif not state.connect_all:
                core.log(logging.WARNING, f"global: {node} shares no names, because it has -connect_all false")
                self._end_join(node)
            else:
                peers.update(state.erlang_nodes)
        return {node for node in peers if node not in core.erlang and core.is_foreign(node)}

    async def _dial(self, nodes: list[Atom]) -> None:
        for node in nodes:
            self._core.emit(Connect(node))
        for node in nodes:
            await Receive(partial(eq, node))

    async def _exchange_names(self) -> None:
        core = self._core
        lock = (wire.GLOBAL, [core.pid])  # The registrar is another requester.
        nodes = sorted({*self._joining_nodes, *core.joined})
        held = await core.acquire(lock, nodes[-1:], [core.me, *nodes])
        if not held:
            return
        tables = await self._read_tables()
        for node in tables:
            core.connected[node] = False
            core.learn(node, wire.VERSION)
            core.cast(node, (Atom("new_nodes"), core.me, [], [], [(core.me, PYTHON_VERSION)], []))
            core.cast(node, (Atom("in_sync"), core.me, True))
        await self._take_names(tables)
        for node, rows in tables.items():
            await self._give_names(node, rows)
        core.release(lock, held)
        await keep_connected(core)
        for node in tables.keys() & self._joining_nodes.keys():
            self._end_join(node)

    async def _read_tables(self) -> dict[Atom, list[Row]]:
        tables = {}
        replies = await self._core.apply(list(self._joining_nodes), "ets", "tab2list", TABLE)
        for node, reply in replies.items():
            if node not in self._joining_nodes or reply is TIMEOUT:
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
        self._end_join(node)

    # --- names --------------------------------------------------------------------------------------------------------

    async def _take_names(self, tables: dict[Atom, list[Row]]) -> None:
        core = self._core
        listed = {(term_key(row[0]), row[1]): (node, row) for node, rows in tables.items() for row in rows}
        for key, entry in list(core.names.entries.items()):
            if entry.pid.node in tables and (key, entry.pid) not in listed:
                core.names.delete(entry.name)
        for node, row in listed.values():
            await self._take_name(node, row)

    async def _take_name(self, erlang: Atom, row: Row) -> None:
        core = self._core
        name, pid, method = row
        ours = core.names.find(name)
        if pid.node == core.me and ours is None:  # Erlang has named our process before this node took part.
            core.insert(name, pid, method, core.pid)
        if not core.is_foreign(pid.node):
            return
        if ours is not None and ours.pid.node == core.me:
            winner = await self._resolve(ours, pid, method)
            if winner != ours.pid:
                core.withdraw(name, ours.pid, None)
            if winner != pid:
                await displace(core, name, pid, erlang)
                await withdraw(core, name, pid)
                return
        if pid.node in core.erlang and core.where(name) != pid:
            core.insert(name, pid, method, core.pid)

    async def _resolve(self, ours: Entry, theirs: Pid, method: Any) -> Any:
        """As in OTP, the node with the smaller name runs its function. If it fails to, the peer's process wins."""
        core = self._core
        number = core.number()
        if theirs.node < core.me and theirs.node in core.erlang:
            core.emit(Resolve(number, theirs.node, method, ours.name, ours.pid, theirs))
        else:
            core.emit(Resolve(number, core.me, ours.method, ours.name, theirs, ours.pid))
        verdicts = await Answers(missing={number: core.me})
        return verdicts.get(core.me, theirs)

    async def _give_names(self, node: Atom, rows: list[Row]) -> None:
        core = self._core
        listed = {term_key(name): pid for name, pid, _ in rows}
        last_call = Answers()
        for key, entry in core.names.entries.items():
            if entry.pid.node == core.me and listed.get(key) != entry.pid:
                last_call = core.call([node], (Atom("register"), entry.name, entry.pid, entry.method))
        await last_call  # The node answers in order.
