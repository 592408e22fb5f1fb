"""Erlang distribution for Python: processes, servers and supervisors that talk across nodes.

::

    async with Node("alice@127.0.0.1") as node:
        print(await call(("counter", "bob@127.0.0.1"), "inc"))

Start with ``Node``: it hands out the services of a cluster. ``spawn``, ``send``, ``receive``, ``link`` and ``monitor``
work with processes. ``GenServer`` and ``Supervisor`` are the parts to build programs from.

The modules ``sync``, ``testing``, ``metrics``, ``tracing``, ``web``, ``contrib``, ``storage``, ``node.config``,
``process.system`` and ``term.codec`` are public too. All others are internal.
The map of the folders is in ``CONTRIBUTING.md``.
"""

from __future__ import annotations

from barrel_p2p.support.exports import exports

#: The public names, by the module that defines them. Editors and type checkers read the same list in ``__init__.pyi``.
__getattr__, __dir__, __all__ = exports(
    __name__,
    {
        "barrel_p2p": "sync",
        "barrel_p2p.cluster.reminders.attempts": "attempt",
        "barrel_p2p.distribution.connect.migration": "PathStats",
        "barrel_p2p.entities.atomic.running": "idempotency_key",
        "barrel_p2p.entities.entity": "Entity",
        "barrel_p2p.errors": """
            AuthError BadTag BarrelError CallError CallTimeout ChannelOverflow ConfigError DecodeError
            EncodeError Exit ExitReason FlushError HandshakeError InternalError LockLost MapClosed MessageTooLarge
            MigrationDisabled
            MigrationError MigrationTimeout NameTaken NodeDown NoProc NotConnected NotDialer
            NotInProcess NotSupported NotSynced Overloaded ProtocolError ReceiveConflict Refused RemoteError StaleEpoch
            StartError StateUnavailable
            StoreError StreamClosed StreamError StreamLost StreamRefused StreamReset StreamStopped
            WorkerDied
        """,
        "barrel_p2p.node.client": "client",
        "barrel_p2p.node.node": "Node",
        "barrel_p2p.node.program": "run",
        "barrel_p2p.node.statistics": "OverlayStatistics PeerInfo PeerStatistics Statistics",
        "barrel_p2p.observe.observer": "export_observer",
        "barrel_p2p.options": "Way",
        "barrel_p2p.process": "io",
        "barrel_p2p.process.api": """
            alias demonitor exit is_alive link monitor process_flag processes receive register self_pid
            send unalias unlink unregister whereis
        """,
        "barrel_p2p.process.call": "call cast reply stop",
        "barrel_p2p.servers.batches": "batched",
        "barrel_p2p.servers.child": "ChildSpec",
        "barrel_p2p.servers.dynamic_supervisor": "DynamicSupervisor",
        "barrel_p2p.servers.gen_server": "GenServer",
        "barrel_p2p.process.io": "group_leader",
        "barrel_p2p.servers.methods": "method",
        "barrel_p2p.servers.handles": "cast_method",
        "barrel_p2p.process.middleware": "CallInfo",
        "barrel_p2p.process.multi_call": "abcast multi_call",
        "barrel_p2p.process.names": "entity global_ via",
        "barrel_p2p.process.offload": "offload",
        "barrel_p2p.process.requests": "Request receive_response send_request wait_response",
        "barrel_p2p.servers.results": "IGNORE NOREPLY Reply Stop",
        "barrel_p2p.process.spawning": "spawn spawn_link spawn_monitor",
        "barrel_p2p.servers.supervisor": "Supervisor",
        "barrel_p2p.process.timers": "Timer cancel_timer send_after",
        "barrel_p2p.replication.crdt": "Applied Comparable Replicated",
        "barrel_p2p.maps.map": "MapStatistics ReplicatedMap",
        "barrel_p2p.maps.watches": "MapChange",
        "barrel_p2p.membership.watches": "MemberChange",
        "barrel_p2p.process.watch": "Watch",
        "barrel_p2p.registry.state": "Service",
        "barrel_p2p.copies.user_replica": "Replica",
        "barrel_p2p.streams.stream": "Stream",
        "barrel_p2p.term.classes": "sendable",
        "barrel_p2p.term.types": "Atom BitString Export Fun ImproperList NativeRecord Pid Port Reference",
        "barrel_p2p.support.version": "__version__",
    },
)
