"""How two nodes that connect merge their tables of global names. This is the protocol of OTP's ``global.erl``.

In ``global``, each node has a copy of all names. The nodes that share their names form a *partition*, and each of them
*knows* the others. When a node connects to a node of another partition, the two hold a *session* on behalf of both
partitions. They lock all nodes, exchange their tables, resolve each name that both sides have given to different
processes, and pass the result on to their partitions. The result is a list of *ops*, which insert or delete a name.

The protocol is symmetric, so both nodes send each of these messages::

    init_connect {Vsn, MyTag}, MyLocker      ->   the peer's locker learns of ours
    init_connect_ack PeerTag, MyTag          ->   if the pair is wrong: cancel_connect, and both begin again
      [the lockers agree, see ``locking``; both partitions are locked from here]
    exchange [{Name, Pid, Method}]           ->
      [clashes: the node with the smaller name has them resolved]
    resolved Ops, Known                      ->   both apply the ops of both sides
    new_nodes Ops, [peer and its Known]      ->   to the other nodes of our partition, then the lock is released
    in_sync                                  ->   to the other nodes of the peer's partition, once connected

**Tags.** A session can be cancelled and begun again while its messages are still under way. So each node gives each
session a new, greater number, its *tag*, and messages with another tag are dropped. Two kinds of stale messages could
make two nodes cancel each other's sessions for ever. So an acknowledgement of a former session is ignored, and an
``init_connect`` that has caused a cancellation gets no acknowledgement.

Departures from OTP:

- A session that has held the lock for ``SESSION_SECONDS`` is given up and begun again. OTP waits until the peer is
  down, so there a peer that hangs blocks all changes of names.
- Without a full mesh, each pair of connected nodes has its own session, and ``new_nodes`` isn't sent. A node then sends
  only the names of its own processes, and the peer deletes any other names that it has for processes of that node. So
  the outdated table of a third node can't bring a name back.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from barrel_p2p.global_names import wire
from barrel_p2p.global_names.core import Core, Entry
from barrel_p2p.global_names.coroutines import Answers, Receive, Task, sleep
from barrel_p2p.global_names.events import Connect, Disconnect, Resolve
from barrel_p2p.global_names.locking import Cancel, Locker, PeerLocker
from barrel_p2p.global_names.wire import (
    CHECKS_TAGS,
    DELETE,
    INSERT,
    METHODS,
    MIN_VERSION,
    VERSION,
    LockId,
    Resolution,
)
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import Atom, Pid

SESSION_SECONDS: Final = 30.0
"""From the lock to the end of a session. Resolve functions run in it, one after the other."""
GRACE_SECONDS: Final = 5.0
"""A second wait after ``SESSION_SECONDS``. A node that was paused reads the waiting messages in this time."""


@dataclass(slots=True)
class _Session:
    node: Atom
    my_tag: int
    task: Task = field(init=False)
    peer_tag: Any = None
    resolved: bool = False  # This node has sent ``resolved``.


class Sessions:
    """The sessions of one node, at most one for each peer. ``synced(node)`` is called when its names have arrived."""

    def __init__(self, core: Core, synced: Callable[[Atom], None]) -> None:
        self._core = core
        self._synced = synced
        self._sessions: dict[Atom, _Session] = {}  # until the session has finished, or the node is down
        # The ``init_connect`` of nodes that have no session here, usually because they count as known.
        # An entry stays until a session begins, or the node is down.
        self._early: dict[Atom, wire.InitConnect] = {}
        self.locker = Locker(core, self.deliver)

    def begin(self, node: Atom) -> None:
        """Begin a session with a connected node, unless it is known already through the session of a third node."""
        core = self._core
        if node in core.known or node in self._sessions or node not in core.connected:
            return
        session = self._sessions[node] = _Session(node, core.number())
        session.task = core.start(self._run(session))
        locker: tuple[Any, ...] = (Atom("locker"), Atom("no_longer_a_pid"), {}, core.pid)
        core.cast(node, (Atom("init_connect"), (VERSION, session.my_tag), core.me, locker))
        early = self._early.pop(node, None)
        if early is not None:
            self.init_connect(early)

    def end(self, node: Atom) -> None:
        """Cancel the session with a node, if there is one."""
        core = self._core
        self._early.pop(node, None)
        version = core.pending.pop(node, 0)
        session = self._sessions.pop(node, None)
        if session is not None:
            core.cancel(session.task)
            self.locker.send(Cancel(node, session.my_tag))
            if version >= CHECKS_TAGS:
                self._send_cancel(node, session.peer_tag)

    def tag(self, node: Atom) -> int | None:
        session = self._sessions.get(node)
        return None if session is None else session.my_tag

    # --- what the peer sends ------------------------------------------------------------------------------------------

    def init_connect(self, message: wire.InitConnect) -> None:
        """The peer begins a session. If it has begun one before, that one is cancelled on both sides."""
        core, node = self._core, message.node
        if node not in core.connected or message.version < MIN_VERSION:
            return
        if node in core.pending:
            if message.version < CHECKS_TAGS:
                return  # Such an old peer has no ``cancel_connect``. The session ends by a timeout or a disconnect.
            self._send_cancel(node, message.tag)
            self._restart(node)
            return  # the peer begins again with another tag
        session = self._sessions.get(node)
        if session is None:
            self._early[node] = message
            core.start(self._suspect(node))
            return
        session.peer_tag = message.tag
        core.pending[node] = message.version
        if message.version >= CHECKS_TAGS:
            core.send(node, (Atom("init_connect_ack"), core.me, message.tag, session.my_tag))
        self.locker.send(PeerLocker(node, message.locker, message.version, session.my_tag, message.tag))

    def init_connect_ack(self, node: Atom, my_tag: Any, peer_tag: Any) -> None:
        """The peer says which two tags it has paired. If they aren't those of our session, both begin again."""
        session = self._sessions.get(node)
        if session is not None and type(my_tag) is int and my_tag < session.my_tag:
            return  # our newer ``init_connect`` is on its way. Another restart would outdate that one as well
        if session is None or not (_same(session.my_tag, my_tag) and _same(session.peer_tag, peer_tag)):
            self._send_cancel(node, peer_tag)
            self._restart(node)

    def cancel_connect(self, node: Atom, tag: Any) -> None:
        session = self._sessions.get(node)
        if session is not None and _same(session.my_tag, tag):
            self._core.pending.pop(node, None)  # the peer needn't be told
            self._restart(node)

    def deliver(self, node: Atom, tag: Any, message: list[Any] | Resolution | LockId) -> None:
        """Pass a message on to the session that it belongs to.

        If that session is over, the message is dropped and the lock of that session is released.
        """
        session = self._sessions.get(node)
        if session is not None and _same(session.my_tag, tag):
            if not any(type(one) is type(message) for one in session.task.inbox):  # only the first of each kind counts
                self._core.deliver(session.task, message)
        elif type(tag) is int:
            self.locker.send(Cancel(node, tag))

    def new_nodes(self, node: Atom, peer: Resolution, lock: LockId | None) -> None:
        """A node of our partition reports the outcome of its session with another partition."""
        core = self._core
        if core.mesh and node in core.connected:
            for other, version in peer.known:
                if core.learn(other, version):
                    core.emit(Connect(other))
            self.apply(peer, lock)

    def in_sync(self, node: Atom) -> None:
        """A third node has exchanged the names between this node and a node of another partition."""
        core = self._core
        if node in core.connected:
            core.pending.pop(node, None)
            self.end(node)
            if node not in core.known:
                core.start(self._suspect(node))
            self._synced(node)

    # --- one session --------------------------------------------------------------------------------------------------

    async def _run(self, session: _Session) -> None:
        """The steps from the lock to ``resolved``. ``deliver`` brings the lock, the peer's names and its ops."""
        core, node = self._core, session.node
        lock = await Receive(lambda message: isinstance(message, tuple))
        entries = [(e.name, e.pid, e.method) for e in core.names.entries.values() if core.mesh or e.pid.node == core.me]
        core.cast(node, (Atom("exchange"), core.me, entries, [], session.peer_tag))
        core.start(self._watch(session))
        names = await Receive(lambda message: isinstance(message, list))
        mine, theirs = await self._resolve(node, names)
        external = [(e.name, e.pid, e.registrar) for e in core.names.entries.values() if e.registrar is not None]
        known = list(core.known.items())
        core.cast(node, (Atom("resolved"), core.me, theirs, known, Atom("unused"), external, session.peer_tag))
        session.resolved = True
        peer = await Receive(lambda message: isinstance(message, Resolution))
        self._finish(session, lock, mine, peer)

    async def _resolve(self, node: Atom, names: list[tuple[Any, Pid, Any]]) -> tuple[list[Any], list[Any]]:
        """Compare the peer's names with ours. Returns the ops for this node, and those for the peer."""
        core = self._core
        mine: list[Any] = []
        theirs: list[Any] = []
        if not core.mesh:
            there = {(term_key(name), pid) for name, pid, _ in names}
            for key, old in list(core.names.entries.items()):
                if old.pid.node == node and (key, old.pid) not in there:
                    core.names.delete(old.name)
        for name, pid, method in names:
            entry = core.names.find(name)
            if entry is None:
                mine.append((INSERT, (name, pid, method)))
            elif entry.pid.node in core.erlang:
                continue  # The peer settles that with Erlang, if it shares names with Erlang at all.
            elif entry.pid == pid:
                if pid.node != core.me and pid.node not in core.known:
                    mine.append((INSERT, (name, pid, method)))  # other nodes of our partition may have lost it
            elif core.me < node or not (core.mesh or entry.pid.node == core.me):  # the peer may not see the clash
                number = core.number()
                core.emit(Resolve(number, self._judge(node, entry, pid), entry.method, name, pid, entry.pid))
                # If the function didn't run, the peer's process keeps the name: OTP's rule.
                keeps = (await Answers(missing={number: node})).get(node, pid)
                if keeps == pid:
                    mine.append((INSERT, (name, pid, method)))
                elif keeps == entry.pid:
                    theirs.append((INSERT, (name, entry.pid, entry.method)))
                else:
                    mine.append((DELETE, name))
                    theirs.append((DELETE, name))
        return mine, theirs

    def _judge(self, peer: Atom, ours: Entry, theirs: Pid) -> Atom:
        """The node that runs the resolve function.

        OTP chooses the node of our process, and so does this method for a function of the user's. A built-in function
        runs on a node that is connected to both processes if there is one, because it must tell or kill the loser.
        """
        core = self._core
        if ours.method in METHODS.values():
            if theirs.node in core.connected:
                return core.me
            if ours.pid.node == core.me:
                return peer
        return ours.pid.node

    def _finish(self, session: _Session, lock: LockId, ops: list[Any], peer: Resolution) -> None:
        """Apply the ops of both sides. The locker then tells our partition, and releases the lock."""
        core, node = self._core, session.node
        version = core.pending.pop(node)
        others = [pair for pair in peer.known if pair[0] not in (core.me, node)] if core.mesh else []
        both = Resolution([*ops, *peer.ops], [(node, version), *others], peer.external)
        self.apply(both, lock)
        for other, _ in others:
            core.emit(Connect(other))
            core.pending.pop(other, None)
            self.end(other)  # it gets our names from its partition, and we have its names
        partition = list(core.known.items()) if core.mesh else []
        tell = partial(self._tell_partition, partition, both, lock, min(version, VERSION))
        self.locker.send(Cancel(node, session.my_tag, tell))
        del self._sessions[node]
        for known in both.known:
            core.learn(*known)
        self._synced(node)

    def _tell_partition(self, known: list[tuple[Atom, int]], both: Resolution, lock: LockId, version: int) -> None:
        extra = [(Atom("vsn"), version), (Atom("lock"), lock)]
        for node, its_version in known:
            nodes = both.known if its_version >= MIN_VERSION else [other for other, _ in both.known]
            self._core.cast(node, (Atom("new_nodes"), self._core.me, both.ops, both.external, nodes, extra))

    def apply(self, what: Resolution, lock: LockId | None) -> None:
        registrars = {(term_key(name), pid): node for name, pid, node in what.external}
        for kind, value in what.ops:
            if kind == INSERT:
                name, pid, method = value
                self._core.insert(name, pid, method, lock, registrars.get((term_key(name), pid)))
        for kind, value in what.ops:
            if kind == DELETE:
                self._core.delete(value, lock)

    # --- sessions that don't end --------------------------------------------------------------------------------------

    async def _watch(self, session: _Session) -> None:
        """Begin a session again if it takes too long.

        Once this node has sent ``resolved``, the peer may have finished, and would begin no further session. So this
        node disconnects instead, and the next connection begins one on both sides.
        """
        await sleep(SESSION_SECONDS)
        await sleep(GRACE_SECONDS)
        node = session.node
        if self._sessions.get(node) is session:
            text = f"global: {node} did not finish the exchange of names within {SESSION_SECONDS:g} s"
            self._core.log(logging.WARNING, text)
            if session.resolved:
                self._core.emit(Disconnect(node))
            else:
                self._restart(node)

    async def _suspect(self, node: Atom) -> None:
        """Disconnect if only one of two nodes still knows the other after a while.

        That is normal for a moment, while the result of a third node's session spreads. But it lasts if a connection
        is lost just then, as it does in OTP. With a new connection, both nodes begin a session.
        """
        await sleep(SESSION_SECONDS)
        core = self._core
        is_unknown = node not in core.known and node not in self._sessions
        if node in core.connected and (is_unknown or node in self._early):
            core.log(logging.WARNING, f"global: disconnects from {node}: only one of the two nodes knows the other")
            core.emit(Disconnect(node))

    def _restart(self, node: Atom) -> None:
        had_session = node in self._sessions
        self.end(node)
        if had_session:
            self.begin(node)

    def _send_cancel(self, node: Atom, tag: Any) -> None:
        self._core.send(node, (Atom("cancel_connect"), self._core.me, tag))


def _same(one: Any, other: Any) -> bool:
    return type(one) is type(other) and bool(one == other)
