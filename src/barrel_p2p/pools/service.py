"""The resolver behind ``via("pool", name)``."""

from __future__ import annotations

from abc import abstractmethod
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final

from barrel_p2p.distribution.context import NodeService, ServiceContext
from barrel_p2p.errors import CallTimeout, NoProc
from barrel_p2p.maps.service import MapsService
from barrel_p2p.membership.joining.service import JoiningService
from barrel_p2p.membership.service import Membership
from barrel_p2p.metrics.instruments import POOL_STUCK
from barrel_p2p.metrics.telemetry import Values
from barrel_p2p.pools.calls import PoolCalls
from barrel_p2p.pools.offers import Offers
from barrel_p2p.pools.open_calls import OpenCalls
from barrel_p2p.pools.serving import Serving
from barrel_p2p.pools.wire import Wire
from barrel_p2p.process.call import NamedCall, is_cast, isolated
from barrel_p2p.process.labels import NO_CONDITION, Labels, Meta, exactly, items_of
from barrel_p2p.process.names import Resolver, ServerName, via
from barrel_p2p.process.process import Process
from barrel_p2p.process.reasons import NOPROC
from barrel_p2p.registry.service import RegistryService
from barrel_p2p.servers.pooled import POOL
from barrel_p2p.term.types import Pid


class PoolsService(NodeService, Resolver):
    forgets_the_dead = True
    delivers_messages = True
    callee = "pool"

    def __init__(
        self,
        context: ServiceContext,
        membership: Membership,
        registry: RegistryService,
        joining: JoiningService,
        maps: MapsService,
        is_readiness_held: Callable[[], bool],
    ) -> None:
        self._runtime = context.runtime
        self._meters = registry.meters
        self._early_casts = registry.early_casts
        self.offers: Final = Offers(context, registry, joining, maps, is_readiness_held)
        self._wire = Wire(context)
        self.serving: Final = Serving(context, self._wire)
        open_calls = OpenCalls(context, membership, self._wire)
        self._calls = PoolCalls(context, membership, joining, registry, self.offers, open_calls)
        context.telemetry.observe(POOL_STUCK, self._stuck_handlers)
        context.runtime.name_resolvers[POOL] = self

    def is_ready(self) -> bool:
        return self.offers.are_complete()

    def unready_reasons(self) -> list[str]:
        return self.offers.unready_reasons()

    def stop(self) -> None:
        self._calls.stop()
        self._wire.stop()
        self.offers.stop()

    def _stuck_handlers(self) -> Iterable[tuple[Values, float]]:
        counts: Counter[Values] = Counter()
        for server in self.serving.servers():
            if server.process.meter is not None:
                counts[server.process.meter.label,] += len(list(server.orphans.watch.stuck()))
        return counts.items()

    # --- for callers --------------------------------------------------------------------------------------------------

    def call(self, call: NamedCall) -> Awaitable[Any]:
        return self._calls.call(call)

    def stream_unanswered(self, name: Any, timeout: CallTimeout | None) -> None:
        self._meters.stream_unanswered(name, "pool", timeout)

    def for_labels(self, to: ServerName, labels: Labels) -> Resolver:
        return _ForStart(self, to) if labels.is_for_start else _ForCallers(self, to)

    def whereis_name(self, name: Any, labels: Labels | None = None) -> Pid | None:
        pid = self._calls.pick(name, labels)
        if pid is not None:
            return pid
        held = self.offers.held_instance(name, NO_CONDITION if labels is None else labels.where)
        return None if held is None else held.pid

    def known_pid(self, name: Any) -> Pid | None:
        return self.whereis_name(name)

    def send_name(self, name: Any, sender: Process | None, message: Any) -> None:
        pid = self.whereis_name(name)
        if pid is None:
            self.keep_or_raise(via(POOL, name), sender, message)
        else:
            self.send_to(pid, sender, message)

    def keep_or_raise(self, to: ServerName, sender: Process | None, message: Any) -> None:
        if not self._early_casts.keep(to, sender, message, partial(self._count_failure, to)):
            raise self._count_failure(to)

    def _count_failure(self, to: ServerName) -> NoProc:
        error = NoProc(NOPROC, f"nobody is registered as {to!r}")
        self._meters.call_failed(to.name, "pool", error)
        return error

    def send_to(self, pid: Pid, sender: Process | None, message: Any) -> None:
        message = isolated(self._runtime.find(pid), message)
        if pid.node == self._runtime.name and is_cast(message):
            message = self._runtime.tracing.local(message)
        self._runtime.send_here(sender, pid, message)

    # --- for instances ------------------------------------------------------------------------------------------------

    def register_name(self, name: Any, pid: Pid, meta: Meta | None = None) -> bool:
        """Offer a process that has no ``init``."""
        if self.offers.reserve(name, pid, meta or {}) != pid:
            return False
        self.offers.offer(name)
        return True

    def local_holder(self, name: Any) -> Pid | None:
        return self.offers.last_holder(name)

    def unregister_name(self, name: Any) -> None:
        self.offers.withdraw(name)


class _ForLabels(Resolver):
    """The pools of a node, as one address with keyword arguments sees them."""

    forgets_the_dead = True
    delivers_messages = True
    callee = "pool"

    def __init__(self, pools: PoolsService, to: ServerName) -> None:
        self._pools = pools
        self._to = to

    def known_pid(self, name: Any) -> Pid | None:
        return self.whereis_name(name)

    @abstractmethod
    def whereis_name(self, name: Any) -> Pid | None: ...

    def send_name(self, name: Any, sender: Process | None, message: Any) -> None:
        pid = self.whereis_name(name)
        if pid is None:
            self._pools.keep_or_raise(self._to, sender, message)
        else:
            self._pools.send_to(pid, sender, message)

    def register_name(self, name: Any, pid: Pid) -> bool:
        return self._pools.register_name(name, pid, self._to._start_meta())

    def local_holder(self, name: Any) -> Pid | None:
        return self._pools.local_holder(name)

    def unregister_name(self, name: Any) -> None:
        self._pools.unregister_name(name)


class _ForCallers(_ForLabels):
    """An address with ``where`` or ``prefer``."""

    def call(self, call: NamedCall) -> Awaitable[Any]:
        return self._pools.call(call)

    def stream_unanswered(self, name: Any, timeout: CallTimeout | None) -> None:
        self._pools.stream_unanswered(name, timeout)

    def whereis_name(self, name: Any) -> Pid | None:
        return self._pools.whereis_name(name, self._to._labels)


class _ForStart(_ForLabels):
    """An address with ``meta``. It takes no message, but ``stop`` finds its server."""

    def call(self, call: NamedCall) -> Awaitable[Any]:
        raise self._misuse()

    def whereis_name(self, name: Any) -> Pid | None:
        raise self._misuse()

    async def find_name(self, name: Any, missed: Sequence[Pid], timeout: float | None) -> Pid | None:
        """The server that has started under the address on this node, or else any with that metadata."""
        meta = self._to._start_meta()
        own = self._pools.offers.started_with(name, items_of(meta))
        return own or self._pools.whereis_name(name, Labels({"where": meta}, where=exactly(meta)))

    def _misuse(self) -> TypeError:
        return TypeError(f"{self._to!r} is the address for a start. A caller chooses instances by where= or prefer=")
