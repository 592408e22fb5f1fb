"""Makes the faults of a scenario happen: its ``[[fault]]`` tables."""

from __future__ import annotations

from typing import Any, Final

from barrel_p2p.testing.cluster import Cluster, Member
from barrel_p2p.testing.scenario import Fault

CHAOS_EVERY: Final = (0.5, 5.0)  # seconds between two faults of ``chaos``
CHAOS_LASTS: Final = (2.0, 30.0)  # seconds that each of them lasts


class Faults:
    """``ready_ms`` is the start of the time that faults count from."""

    def __init__(self, cluster: Cluster[Any], ready_ms: int) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._random = cluster.rng.random
        self._parted = False
        for fault in cluster.scenario.faults:
            self._clock.at(ready_ms + int(fault.at * 1000), getattr(self, f"_{fault.kind}"), fault)

    def _some(self, share: float) -> list[Member]:
        live = self._cluster.live
        return self._cluster.rng.sample(live, min(round(share * len(live)), max(len(live) - 1, 0)))

    # --- each kind ----------------------------------------------------------------------------------------------------

    def _crash(self, fault: Fault) -> None:
        for member in self._some(fault.share):
            self._cluster.crash(member)
            self._restart_later(member, fault, 0.0)

    def _leave(self, fault: Fault) -> None:
        for member in self._some(fault.share):
            self._cluster.leave(member)
            self._restart_later(member, fault, 2.0)

    def _restart_later(self, member: Member, fault: Fault, least: float) -> None:
        if fault.restart:
            self._clock.after((least + fault.restart * (0.5 + self._random())) * 1000, self._restart, member)

    def _restart(self, member: Member) -> None:
        if not self._cluster.members[member.name].alive:
            self._cluster.start(member.name, self._contact(member.name))

    def _contact(self, name: str) -> str | None:
        names = [member.name for member in self._cluster.live if member.name != name and member.up_ms >= 0]
        return names[int(self._random() * len(names))] if names else None

    def _partition(self, fault: Fault) -> None:
        if not self._parted:
            self._parted = True
            self._cluster.cut({member.name for member in self._some(fault.share)}, one_way=fault.one_way)
            self._clock.after(fault.lasts * 1000, self._heal)

    def _heal(self) -> None:
        self._parted = False
        self._cluster.heal()

    def _slow(self, fault: Fault) -> None:
        slow = self._some(fault.share)
        self._cluster.delay(slow, fault.delay_ms)
        self._clock.after(fault.lasts * 1000, self._cluster.delay, slow, 0.0)

    def _churn(self, fault: Fault) -> None:
        changes = round(fault.share * len(self._cluster.live) * fault.lasts / 60)
        for change in range(changes):
            self._clock.after(fault.lasts * (change + self._random()) / changes * 1000, self._exchange)

    def _exchange(self) -> None:
        """Replace a node by a new one. Configured contact nodes stay, because a node that knows nobody else needs
        them."""
        mortal = [member for member in self._cluster.live if member.name not in self._cluster.config.contact_nodes]
        if mortal:
            self._cluster.crash(mortal[int(self._random() * len(mortal))])
        self._cluster.start(f"new{self._cluster.made}@sim", self._contact(""))

    def _chaos(self, fault: Fault) -> None:
        self._clock.after(0, self._some_chaos, self._clock.ms + int(fault.lasts * 1000), fault.share)

    def _some_chaos(self, end_ms: int, share: float) -> None:
        """Start one random fault after the other. All of them are over by ``end_ms``."""
        left = (end_ms - self._clock.ms) / 1000
        if left <= CHAOS_LASTS[0]:
            return
        lasts = min(self._cluster.rng.uniform(*CHAOS_LASTS), left)
        some = Fault(kind="crash", share=share * self._random(), restart=lasts / 1.5, lasts=lasts)
        choice = self._random()
        if choice < 0.35:
            self._crash(some)
        elif choice < 0.5:
            self._leave(some)
        elif choice < 0.65:
            self._partition(Fault(kind="partition", share=self._random(), lasts=lasts, one_way=self._random() < 0.3))
        elif choice < 0.8:
            self._slow(some)
        else:
            self._exchange()
        self._clock.after(self._cluster.rng.uniform(*CHAOS_EVERY) * 1000, self._some_chaos, end_ms, share)
