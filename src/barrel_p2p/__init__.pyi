"""The public names for editors and type checkers. The table in ``__init__.py`` imports them when they are used."""

from barrel_p2p import sync as sync
from barrel_p2p.cluster.reminders.attempts import attempt as attempt
from barrel_p2p.distribution.connect.migration import PathStats as PathStats
from barrel_p2p.entities.atomic.running import idempotency_key as idempotency_key
from barrel_p2p.entities.entity import Entity as Entity
from barrel_p2p.errors import (
    AuthError as AuthError,
    BadTag as BadTag,
    BarrelError as BarrelError,
    CallError as CallError,
    CallTimeout as CallTimeout,
    ChannelOverflow as ChannelOverflow,
    ConfigError as ConfigError,
    DecodeError as DecodeError,
    EncodeError as EncodeError,
    Exit as Exit,
    ExitReason as ExitReason,
    FlushError as FlushError,
    HandshakeError as HandshakeError,
    InternalError as InternalError,
    LockLost as LockLost,
    MapClosed as MapClosed,
    MessageTooLarge as MessageTooLarge,
    MigrationDisabled as MigrationDisabled,
    MigrationError as MigrationError,
    MigrationTimeout as MigrationTimeout,
    NameTaken as NameTaken,
    NodeDown as NodeDown,
    NoProc as NoProc,
    NotConnected as NotConnected,
    NotDialer as NotDialer,
    NotInProcess as NotInProcess,
    NotSupported as NotSupported,
    NotSynced as NotSynced,
    Overloaded as Overloaded,
    ProtocolError as ProtocolError,
    ReceiveConflict as ReceiveConflict,
    Refused as Refused,
    RemoteError as RemoteError,
    StaleEpoch as StaleEpoch,
    StartError as StartError,
    StateUnavailable as StateUnavailable,
    StoreError as StoreError,
    StreamClosed as StreamClosed,
    StreamError as StreamError,
    StreamLost as StreamLost,
    StreamRefused as StreamRefused,
    StreamReset as StreamReset,
    StreamStopped as StreamStopped,
    WorkerDied as WorkerDied,
)
from barrel_p2p.node.client import client as client
from barrel_p2p.node.node import Node as Node
from barrel_p2p.observe.observer import export_observer as export_observer
from barrel_p2p.node.program import run as run
from barrel_p2p.node.statistics import (
    OverlayStatistics as OverlayStatistics,
    PeerInfo as PeerInfo,
    PeerStatistics as PeerStatistics,
    Statistics as Statistics,
)
from barrel_p2p.options import Way as Way
from barrel_p2p.process import io as io
from barrel_p2p.process.api import (
    alias as alias,
    demonitor as demonitor,
    exit as exit,
    is_alive as is_alive,
    link as link,
    monitor as monitor,
    process_flag as process_flag,
    processes as processes,
    receive as receive,
    register as register,
    self_pid as self_pid,
    send as send,
    unalias as unalias,
    unlink as unlink,
    unregister as unregister,
    whereis as whereis,
)
from barrel_p2p.process.call import call as call, cast as cast, reply as reply, stop as stop
from barrel_p2p.servers.batches import batched as batched
from barrel_p2p.servers.child import ChildSpec as ChildSpec
from barrel_p2p.servers.dynamic_supervisor import DynamicSupervisor as DynamicSupervisor
from barrel_p2p.servers.gen_server import GenServer as GenServer
from barrel_p2p.process.io import group_leader as group_leader
from barrel_p2p.servers.methods import method as method
from barrel_p2p.servers.handles import cast_method as cast_method
from barrel_p2p.process.middleware import CallInfo as CallInfo
from barrel_p2p.process.multi_call import abcast as abcast, multi_call as multi_call
from barrel_p2p.process.names import entity as entity, global_ as global_, via as via
from barrel_p2p.process.offload import offload as offload
from barrel_p2p.process.requests import (
    Request as Request,
    receive_response as receive_response,
    send_request as send_request,
    wait_response as wait_response,
)
from barrel_p2p.servers.results import IGNORE as IGNORE, NOREPLY as NOREPLY, Reply as Reply, Stop as Stop
from barrel_p2p.process.spawning import spawn as spawn, spawn_link as spawn_link, spawn_monitor as spawn_monitor
from barrel_p2p.servers.supervisor import Supervisor as Supervisor
from barrel_p2p.process.timers import Timer as Timer, cancel_timer as cancel_timer, send_after as send_after
from barrel_p2p.replication.crdt import Applied as Applied, Comparable as Comparable, Replicated as Replicated
from barrel_p2p.maps.map import MapStatistics as MapStatistics, ReplicatedMap as ReplicatedMap
from barrel_p2p.maps.watches import MapChange as MapChange
from barrel_p2p.membership.watches import MemberChange as MemberChange
from barrel_p2p.process.watch import Watch as Watch
from barrel_p2p.registry.state import Service as Service
from barrel_p2p.copies.user_replica import Replica as Replica
from barrel_p2p.streams.stream import Stream as Stream
from barrel_p2p.term.classes import sendable as sendable
from barrel_p2p.term.types import (
    Atom as Atom,
    BitString as BitString,
    Export as Export,
    Fun as Fun,
    ImproperList as ImproperList,
    NativeRecord as NativeRecord,
    Pid as Pid,
    Port as Port,
    Reference as Reference,
)
from barrel_p2p.support.version import __version__ as __version__

# No ``__all__`` here: without its value, mypy takes it for empty, and ``import *`` would bring no names.
