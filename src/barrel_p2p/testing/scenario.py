"""Describes a simulation: its nodes, their network, the faults and the broadcasts.

::

    name = "halves"
    nodes = 100
    duration = 300.0

    [join]
    within = 20.0

    [[fault]]
    kind = "partition"
    at = 30.0
    lasts = 60.0

Times are in seconds. The duration and the times of faults and broadcasts count from the moment when the cluster is
ready: all nodes have joined, and ``join.settle`` has passed.
"""

from __future__ import annotations

import tomllib
from collections.abc import Mapping
from dataclasses import dataclass, field
from importlib import resources
from pathlib import Path
from typing import Any, Final, Literal

from barrel_p2p.disk.text import read_toml
from barrel_p2p.errors import ConfigError
from barrel_p2p.options import MembershipOptions
from barrel_p2p.overlay.plumtree.machine import PlumtreeConfig
from barrel_p2p.testing.scenario_file import read_table

FaultKind = Literal["crash", "leave", "partition", "slow", "churn", "chaos"]
MAX_CHANNEL_LOSS: Final = 0.9  # A channel sends each message again until it arrives.
MAX_CHECKS: Final = 100_000


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinPlan:
    """The nodes join one after the other, each through a random one of the first ``contacts``."""

    within: float = 10.0
    """The time until the last node starts."""
    contacts: int = 1
    """The number of first nodes through which the others join."""
    settle: float = 60.0
    """The pause after that."""
    configured: bool = False
    """Give every node these contacts as ``contact_nodes``, so that it joins again by itself when it has no neighbour.
    Otherwise it joins through a random live node: when it restarts, when its join failed, or when its contact died
    before it knew anybody else."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Network:
    """The network between the nodes.

    The mode ``channel`` is like QUIC or TCP. Messages arrive once and in order while the connection lives, and ``loss``
    costs a retransmission after ``resend_ms``. The mode ``datagram`` is for stress tests. There ``loss``, ``duplicate``
    and ``reorder`` are the shares of messages that get lost, arrive twice, or arrive late.

    Nodes with ``services`` always have channels, and ignore ``refused`` and ``idle_close``. Their ``net_ticktime_ms``
    is the end of ``detection``.
    """

    mode: Literal["channel", "datagram"] = "channel"
    """``channel`` delivers messages once and in order. ``datagram`` may lose, duplicate and reorder them."""
    latency_ms: tuple[float, float] = (10.0, 50.0)
    """The range of one-way latencies. Each connection has a random one."""
    jitter_ms: float = 5.0
    """The most that a message takes longer."""
    detection: tuple[float, float] = (1.0, 3.0)
    """The range of times until a node notices that the peer of a channel is gone or cut off."""
    refused: float = 0.5
    """The share of failed connection attempts that fail after a round trip. The others take ``connect_timeout``."""
    connect_timeout: float = 7.0
    """Seconds after which an unanswered connection attempt fails."""
    connect_failure: float = 0.0
    """The share of attempts that fail although the peer lives."""
    idle_close: float = 5.0
    """A channel that neither end needs is closed after this time."""
    loss: float = 0.0
    """The share of messages that get lost. A channel retransmits them after ``resend_ms``."""
    duplicate: float = 0.0
    """The share of messages that arrive twice, in the mode ``datagram``."""
    reorder: float = 0.0
    """The share of messages that arrive late, in the mode ``datagram``."""
    resend_ms: float = 200.0
    """The delay of a retransmission, in the mode ``channel``."""

    @property
    def plain(self) -> bool:
        """Whether nothing can happen to a message."""
        return self.mode == "channel" and not self.loss


@dataclass(frozen=True, slots=True, kw_only=True)
class Clocks:
    """The largest errors of the nodes' clocks: their offset in seconds, and their drift in parts per million."""

    offset: float = 0.0
    """The largest offset of a node's clock, in seconds."""
    drift_ppm: float = 0.0
    """The largest drift of a node's clock, in parts per million."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """A fault that begins at ``at``, lasts ``lasts`` seconds, and hits ``share`` of the nodes.

    - ``crash``: The nodes die. They come back without their memory after ``restart`` seconds, or never if that is 0.
    - ``leave``: The nodes leave the cluster and stop. ``restart`` is as for ``crash``.
    - ``partition``: The nodes and all others can't reach each other. With ``one_way`` the nodes still reach the others.
    - ``slow``: The nodes get their messages ``delay_ms`` later.
    - ``churn``: In each minute this share of the nodes crashes, and as many new nodes join.
    - ``chaos``: A random mixture of all of these.
    """

    kind: FaultKind
    """What happens to the nodes: ``crash``, ``leave``, ``partition``, ``slow``, ``churn`` or ``chaos``."""
    at: float = 0.0
    """When the fault begins, in seconds after the cluster is ready."""
    lasts: float = 60.0
    """The duration of the fault, in seconds."""
    share: float = 0.1
    """The share of the nodes that the fault hits, from 0 to 1."""
    restart: float = 0.0
    """Seconds after which the nodes of a ``crash`` or a ``leave`` come back. 0: never."""
    delay_ms: float = 200.0
    """How much later the nodes of a ``slow`` fault get their messages."""
    one_way: bool = False
    """Whether the nodes of a ``partition`` still reach the other nodes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Broadcasts:
    """``count`` broadcasts, one every ``every`` seconds, beginning at ``at``.

    The mode ``flood`` runs no protocol. It counts the nodes that a flood over the present active views would reach, the
    paper's measure of HyParView.
    """

    at: float = 0.0
    """When the first broadcast is sent, in seconds after the cluster is ready."""
    count: int = 10
    """The number of broadcasts."""
    every: float = 1.0
    """The time between two broadcasts, in seconds."""
    senders: Literal["random", "first"] = "random"
    """Whether a random node sends each broadcast, or always the first node."""
    mode: Literal["plumtree", "flood"] = "plumtree"
    """``plumtree`` runs the protocol. ``flood`` only counts the nodes that a flood would reach."""
    label: str = ""
    """The name under which the report groups these broadcasts."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Malicious:
    """The last member to join also sends ``per_minute`` hostile messages (``malice.py``).

    It begins when the cluster is ready, and ends when the cluster has to be quiet. ``besiegers`` counts members that
    do something else instead: they try to be the only neighbours of one node, and tell it nothing.
    """

    per_minute: float = 60.0
    """The number of hostile messages per minute."""
    besiegers: int = 0
    """The number of members that try to be the only neighbours of one node, and tell it nothing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """One simulation. ``load`` reads it from a TOML file."""

    name: str
    """The name of the scenario in reports."""
    about: str = ""
    """A short description for people."""
    nodes: int = 50
    """The number of nodes at the start."""
    duration: float = 120.0
    """Simulated seconds from the moment when the cluster is ready until the end."""
    seed: int = 1
    """Decides all random choices. The same scenario and seed always give the same run."""
    wire: bool = False
    """Encode and decode every message."""
    services: bool = False
    """Run real nodes that use all services (``nodes.py``, ``users.py``). Otherwise the nodes have only the overlay."""
    join: JoinPlan = field(default_factory=JoinPlan)
    """How the nodes join the cluster."""
    network: Network = field(default_factory=Network)
    """The latency, loss and timeouts of the network."""
    clocks: Clocks = field(default_factory=Clocks)
    """The errors of the nodes' clocks."""
    membership: MembershipOptions = field(default_factory=MembershipOptions)
    """The options of HyParView on each node."""
    broadcast: PlumtreeConfig = field(default_factory=PlumtreeConfig)
    """The settings of Plumtree on each node."""
    faults: tuple[Fault, ...] = ()
    """The crashes, partitions and other faults of the run."""
    broadcasts: tuple[Broadcasts, ...] = ()
    """The groups of broadcasts whose delivery the run measures."""
    malicious: Malicious | None = None
    """The behaviour of hostile members. None: all members are honest."""
    checks: tuple[str, ...] = ("bounded", "symmetric", "connected", "delivered", "no_dead")
    """The names of the checkers in ``checkers.py`` to run."""
    check_every: float = 5.0
    """The time between two runs of the checkers."""
    quiet: float = 60.0
    """The views must be right at this time after the last fault. A broadcast must reach everybody if nothing happened
    for this long before and after it."""

    @property
    def ready(self) -> float:
        """The simulated time at which the cluster is ready."""
        return self.join.within + self.join.settle


def load(source: str | Path) -> Scenario:
    """Read a scenario from a TOML file, or a standard one by its name.

    Raises:
        ConfigError: There is no such file, or it isn't a valid scenario.
    """
    path = Path(source)
    if path.suffix.lower() == ".toml":
        table = read_toml(path)
    elif str(source) in standard():
        table = tomllib.loads(resources.files(__package__).joinpath("scenarios", f"{source}.toml").read_text())
    else:
        raise ConfigError(f"{source} is no scenario: give a .toml file, or one of {', '.join(standard())}")
    try:
        return from_mapping(table)
    except ConfigError as error:
        raise ConfigError(f"{source}: {error}", error.option) from None


def standard() -> list[str]:
    """The names of the scenarios that come with the package."""
    folder = resources.files(__package__).joinpath("scenarios")
    return sorted(item.name.removesuffix(".toml") for item in folder.iterdir() if item.name.endswith(".toml"))


def from_mapping(table: Mapping[str, Any]) -> Scenario:
    """Make a scenario from the content of a TOML file."""
    scenario: Scenario = read_table(Scenario, table, "scenario")
    for fault in scenario.faults:
        if fault.share > 1 and fault.kind != "churn":
            raise ConfigError(f"share in fault must be at most 1, not {fault.share}: write 0.5 for half of the nodes")
    network = scenario.network
    if network.loss > MAX_CHANNEL_LOSS and (network.mode == "channel" or scenario.services):
        raise ConfigError(
            f"loss in network must be at most {MAX_CHANNEL_LOSS}, not {network.loss}, because a channel sends again "
            "until a message arrives. To lose all messages, write a fault of the kind partition"
        )
    if scenario.ready + scenario.duration > MAX_CHECKS * scenario.check_every:
        raise ConfigError(f"a scenario has at most {MAX_CHECKS:,} checks: raise check_every, or lower duration")
    return scenario
