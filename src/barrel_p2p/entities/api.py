"""``node.entities``: one process in the cluster for each key."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import aclosing
from functools import partial
from os import PathLike
from pathlib import Path
from typing import Any, Literal

from barrel_p2p.entities.admin import backup, failover, wire
from barrel_p2p.entities.admin.reports import EntityHost, Forgetting, Restored
from barrel_p2p.entities.admin.service import StateAdmin
from barrel_p2p.entities.entity import Entity, kind_of
from barrel_p2p.entities.keys import Key, describe, term_of
from barrel_p2p.entities.options import OF_CLASS, options_of
from barrel_p2p.entities.record.schema import state_type
from barrel_p2p.entities.routing.exported import ExportedKinds
from barrel_p2p.entities.service import EntitiesService
from barrel_p2p.entities.wire import MAX_HOSTS
from barrel_p2p.errors import ConfigError, DecodeError
from barrel_p2p.process.installers import Installers
from barrel_p2p.process.threads import loop_only
from barrel_p2p.process.time_slice import cooperative
from barrel_p2p.servers.gen_server import GenServer
from barrel_p2p.storage.contract import KIND, Store
from barrel_p2p.term import stored
from barrel_p2p.term.types import Atom

Kind = str | type[Entity]


@loop_only("_admin.context.runtime", but="export owner running")
@cooperative("_admin.context.runtime")
class Entities:
    """Processes that live once in the cluster, each found by its key.

    ::

        class Conversation(GenServer):
            async def init(self, key, state=None):
                self.lines = state or []

            async def handle_call(self, line, from_):
                self.lines.append(line)
                await self.save(self.lines)
                return len(self.lines)

        node.entities.register("conversation", Conversation)             # on each node that may run them
        await call(entity("conversation", "user-42"), "hello")           # from any node

    Each method takes a subclass of ``Entity`` in place of its kind.
    ``docs/concepts/entities.md`` says what happens when nodes come, go, or lose each other.
    """

    def __init__(self, service: EntitiesService, admin: StateAdmin) -> None:
        self._service = service
        self._admin = admin
        self._installers = Installers()
        self._exported = ExportedKinds(admin.context)

    def register(
        self,
        kind: Kind,
        server: Callable[[], GenServer] | None = None,
        *,
        idle_timeout: float | None = OF_CLASS,
        always: Sequence[Any] = OF_CLASS,
        copies: int | None = OF_CLASS,
        quorum: int | None = OF_CLASS,
        store: str | Store | None = OF_CLASS,
        on_partition: Literal["wait", "serve"] = OF_CLASS,
        drain_timeout: float = OF_CLASS,
        concurrent_reminders: bool = OF_CLASS,
        max_running_reminders: int | None = OF_CLASS,
    ) -> None:
        """Let this node run the entities of a kind.

        ::

            node.entities.register(Cart)                                                 # a subclass of Entity
            node.entities.register("conversation", Conversation)
            node.entities.register("scheduler", Scheduler, always=("main",), quorum=2)   # in a cluster of three nodes

        A subclass of ``Entity`` may have the options as attributes, such as ``idle_timeout = 60``. An argument wins.

        Args:
            kind: A name for this kind of entity: letters, digits, ``_``, ``-`` and ``.``. Or a subclass of ``Entity``,
                which has the name and is the default of ``server``.
            server: A ``GenServer`` class, or a function that makes a server. ``init`` gets the key and the state of the
                last process, or None.
            idle_timeout: Seconds without a message after which a process ends. Its state stays. None: never.
                Default: 300.
            always: Keys whose processes run without a message, and are started again if they end.
            copies: The number of disks that a save waits for, if enough hosts answer. At least a majority.
            quorum: The number of hosts that must be connected for entities to run. With more than half of all hosts, a
                key never has two processes, whatever happens to the network. All hosts need the same number.
            store: Where the states are saved: a ``postgresql://`` URL, or a ``barrel_p2p.storage.Store``. Default: the
                option ``entity_store``, or else the disks of the hosts.
            on_partition: What hosts do without a majority. ``"wait"``, the default: their callers get
                ``StateUnavailable``. ``"serve"``: they go on. A key may then have two histories, of which one is
                discarded and logged.
            drain_timeout: Seconds in which a busy entity may finish its calls when it moves or its node stops. Then it
                is interrupted, and its open calls fail. A move from a host that stays waits for a running reminder
                without a limit. Default: 60.
            concurrent_reminders: Whether ``handle_reminder`` runs beside the entity's other messages, as a concurrent
                method does. An entity still runs one reminder at a time. Default: False.
            max_running_reminders: How many reminders of the kind run at a time on this host, from 1 to 10,000. The
                others wait in the store, in the order of their due times. Default: None, which allows 10,000.

        Raises:
            ConfigError: An argument is wrong, the kind is registered already, or a later release made its file. Or
                this node has kept the kind in another store than its disk, and now none is named.
        """
        entity_class = next(
            (each for each in (server, kind) if isinstance(each, type) and issubclass(each, Entity)), None
        )
        server = entity_class if server is None else server
        kind = _name_of(kind)
        is_hosted = kind in self._service.hosts
        if is_hosted and not self._installers.has_ended(kind):
            raise ConfigError(f"{self._service.name} hosts {kind!r} already")
        if not callable(server):
            raise ConfigError(f"the server of {kind!r} must be a GenServer class, not {server!r:.200}")
        options = options_of(
            entity_class,
            idle_timeout=idle_timeout,
            always=always,
            copies=copies,
            quorum=quorum,
            store=store,
            on_partition=on_partition,
            drain_timeout=drain_timeout,
            concurrent_reminders=concurrent_reminders,
            max_running_reminders=max_running_reminders,
        )
        if is_hosted:
            self._service.replace_server(kind, server, options)
        else:
            self._service.host(kind, server, options)
        self._installers.remember(kind)

    def export(self, kind: Kind) -> None:
        """Let Erlang and Elixir call the entities of a kind through this node, which need not host them.

        ::

            node.entities.export(Cart)
            # in Erlang: erpc:call(Node, barrel_p2p_entity, call, [cart, <<"ann">>, {add, <<"tea">>}])

        Raises:
            ConfigError: ``kind`` is neither the name of a kind nor a subclass of ``Entity``.
        """
        self._exported.add(_name_of(kind))

    def owner(self, kind: Kind, key: Any) -> Atom | None:
        """Return the node that runs the entity of a key, or would do so. None if no living node hosts the kind."""
        return self._service.owner(_text_of(kind), Key(key).part)

    def running(self, kind: Kind) -> list[Any]:
        """Return the keys whose processes run on this node."""
        host = self._service.hosts.get(_text_of(kind))
        return [] if host is None else host.machine.running()

    # --- saved states -------------------------------------------------------------------------------------------------

    async def init(self, *, through: str | None = None) -> bool:
        """Let the hosts of a new cluster begin to save states. Only hosts that listen on loopback need no such step.

        Run it once in the life of a cluster, and never at each start. All members remember it, also for later kinds.

        Args:
            through: The node to ask, which must have this node in its ``admin_nodes``. It need not be a host. Default:
                this node, or for a client any member.

        Returns:
            False if that node knew already that the cluster is initialized.

        Raises:
            Refused: This node is not in the other node's ``admin_nodes``, or that node is a client. Or the
                cluster remembers states that no living host has, and the text names the ``forget-host`` to run.
            StoreError: The node can't write to its disk.
            NotConnected, NodeDown: The other node is out of reach. It is safe to try again.
        """
        return await self._admin.init(through)

    async def keys(self, kind: Kind, *, through: str | None = None) -> AsyncIterator[Any]:
        """Yield each key that has a saved state, in no particular order.

        ::

            async for key in node.entities.keys("cart"):
                print(key)

        This method and those below work on any node. A node that doesn't host the kind asks a host, which must have
        that node in its ``admin_nodes``. A key that was given as ``bytes`` comes back as ``str`` if it is UTF-8.

        Args:
            through: The host to ask. Default: this node if it is a host, else any host. Only with the default, a
                read goes on through another host if its own is lost. A listing still has each key once.

        Raises:
            StateUnavailable: The store is out of reach, or no living node hosts the kind.
            Refused: This node is not in the host's ``admin_nodes``, or ``through`` isn't a host, or it has restarted
                during a listing.
            NodeDown: The connection to the host was lost, and no other host has taken over.
        """
        name = _text_of(kind)
        async with aclosing(failover.listing(self._admin, name, through, partial(self._rows, name))) as pages:
            async for page in pages:
                for row, _ in page:
                    yield term_of(row)

    async def _rows(self, kind: str, host: Atom) -> AsyncGenerator[list[wire.Entry], None]:
        async with aclosing(self._admin.pages(kind, host)) as pages:
            async for page in pages:
                yield [(row, b"") for row in page.rows]

    async def _read(self, kind: Kind, through: str | None, request: wire.Read | wire.Hosts) -> wire.Result:
        name = _text_of(kind)
        return await failover.read(self._admin, name, through, lambda host: self._admin.ask(name, host, request))

    async def state(self, kind: Kind, key: Any, *, raw: bool = False, through: str | None = None) -> Any:
        """Return the state that a key has last saved, or None. Its process is neither started nor disturbed.

        A save that has failed can show while another host takes the key over, and be gone when that host has finished.
        To decide something, call the entity instead.

        Args:
            raw: Return the stored bytes, in Erlang's external term format. This needs none of the state's classes.

        Raises:
            DecodeError: This program can't rebuild the state. Other errors are those of ``keys``.
        """
        data = (await self._read(kind, through, wire.Read(Key(key).row()))).state
        if not data:
            return None
        return data if raw else self._decode(kind, data)

    def _decode(self, kind: Kind, data: bytes) -> Any:
        """A renamed field must not read as its default here either."""
        renamed = state_type(kind).renamed if isinstance(kind, type) else stored.Renamed.ERROR
        return stored.read(self._admin.context.codec, data, renamed)

    async def states(
        self, kind: Kind, *, raw: bool = False, through: str | None = None
    ) -> AsyncIterator[tuple[Any, Any]]:
        """Yield each key with its saved state, in no particular order. The states are read in batches.

        ::

            async for key, state in node.entities.states(Cart):
                print(key, state)

        Entities keep running, so the states are not all of the same moment. Arguments and errors are as for ``state``.
        """
        name, decode = _text_of(kind), partial(self._decode, kind)
        begin = partial(backup.batches, self._admin, name)
        async with aclosing(failover.listing(self._admin, name, through, begin)) as batches:
            async for batch in batches:
                for row, data in batch:
                    try:
                        state = data if raw else decode(data)
                    except DecodeError as error:
                        error.add_note(f"This is the state of {describe(name, row)}. With raw=True it isn't decoded.")
                        raise
                    yield term_of(row), state

    async def restart(self, kind: Kind, key: Any, *, through: str | None = None) -> bool:
        """Replace the process of a key, and return whether it had one. Its state and its reminders stay.

        The process ends as for a move, but has only two seconds to finish its calls. Then it is interrupted, and its
        open calls fail. Its ``handoff`` runs, and the new process gets the messages that were waiting.
        The errors are those of ``keys``.
        """
        request = wire.Locate(Key(key).row(), restarts=True)
        return (await self._admin.ask(_text_of(kind), through, request)).runs_on is not None

    async def delete(self, kind: Kind, key: Any, *, reminders: bool = False, through: str | None = None) -> bool:
        """Delete the saved state of a key, and return whether it had one.

        The key's process is killed, without its ``handoff``. The next message starts the key without a state.
        An entity deletes its own state with ``save(None)``. The errors are those of ``keys``.

        Args:
            reminders: Remove the key's reminders too. Otherwise they wake it again.
        """
        request = wire.Delete(Key(key).row(), removes_reminders=bool(reminders))
        return (await self._admin.ask(_text_of(kind), through, request)).found

    async def backup(
        self, kind: Kind, path: str | PathLike[str], *, overwrite: bool = False, through: str | None = None
    ) -> int:
        """Write the saved states and reminders of a kind to a file on this machine, and return the number of states.

        Entities keep running, so the states are not all of the same moment. The file appears only when it is complete.

        Args:
            overwrite: Also replace a file that isn't a backup of this kind.

        Raises:
            ConfigError: The file can't be written. Other errors are those of ``keys``.
        """
        return await backup.back_up(self._admin, _text_of(kind), Path(path), through, overwrite=overwrite)

    async def restore(
        self, kind: Kind, path: str | PathLike[str], *, overwrite: bool = False, through: str | None = None
    ) -> Restored:
        """Store the states of a backup, which may be of another store. The processes of restored keys are killed.

        The file may be compressed with gzip. Keys that are not in the backup stay as they are.
        If a restore fails halfway, run it again.
        A key gets its reminders if it has the state of the backup afterwards. They wait until all states are stored.

        Args:
            overwrite: Also restore keys that have a state, and replace reminders of the same name.

        Raises:
            ConfigError: The file is unreadable, damaged, or of another kind. It is checked before anything is stored.
                Other errors are those of ``keys``.
        """
        return await backup.restore(self._admin, _text_of(kind), Path(path), through, overwrite=overwrite)

    async def hosts(self, kind: Kind, *, through: str | None = None) -> list[EntityHost]:
        """Return the hosts of a kind, also the missing ones. This works while the store is out of reach."""
        return list((await self._read(kind, through, wire.Hosts())).hosts)

    async def forget_host(
        self, kind: Kind, *hosts: str, accept_loss: bool = False, dry_run: bool = False, through: str | None = None
    ) -> Forgetting:
        """Give up on the missing hosts of a kind, and wait until the others go on without them.

        ::

            print((await node.entities.forget_host("cart", dry_run=True)).text)
            await node.entities.forget_host("cart", "carol@10.0.0.3", accept_loss=True)

        Args:
            hosts: Refuse unless exactly these hosts are missing. Default: whichever are missing.
            accept_loss: Go on even if saved states may be lost.
            dry_run: Only say what would happen.

        Raises:
            Refused: Nothing was done, and the text says why. Other errors are those of ``keys``.
        """
        if not all(isinstance(host, str) for host in hosts) or len(hosts) > MAX_HOSTS:
            raise ValueError(f"hosts are up to {MAX_HOSTS} names of nodes, each as an argument, not {hosts!r:.200}")
        request = wire.Forget(tuple(map(str, hosts)), bool(accept_loss), bool(dry_run))
        forgetting = (await self._admin.ask(_text_of(kind), through, request)).forgetting
        assert forgetting is not None
        return forgetting


def _text_of(kind: Kind) -> str:
    if isinstance(kind, Entity):
        raise ConfigError(f"pass the class {type(kind).__name__} itself, not an object of it")
    return kind_of(kind) if isinstance(kind, type) and issubclass(kind, Entity) else kind


def _name_of(kind: Kind) -> str:
    name = _text_of(kind)
    if not isinstance(name, str) or not KIND.fullmatch(name):
        raise ConfigError(f"the kind of an entity is a text of letters, digits, _, - and ., not {name!r:.200}")
    return name
