"""Notices when a pool's replies miss their deadlines on their way to a slow node.

For its caller, a call ends only when the reply has arrived. So the time in a busy channel counts like the time in a
handler, and the rule of ``call_queue.py`` applies: after a missed deadline, calls with too little time left go last.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from barrel_p2p.process.backpressure.gates import Progress
from barrel_p2p.servers.call_queue import NO_DEADLINE, Overload, Run


class ReplyTimes:
    """Follows the deferred calls of one node, from their start until that node has taken their replies.

    Attributes:
        running: The calls that have no reply yet.
        runs_late_call: Late calls run one at a time. All at once, their replies would make the next calls late too.
    """

    def __init__(self, progress: Progress) -> None:
        self.progress: Final = progress
        self.overload: Final = Overload()
        self.running = 0
        self.runs_late_call = False
        self._under_way: Final[deque[tuple[int, Run]]] = deque()  # each with the place at which its reply ends

    def began(self, run: Run) -> None:
        self.running += 1
        if run.went_last:
            self.runs_late_call = True

    def replied(self, run: Run) -> None:
        self.running -= 1
        if run.went_last:
            self.runs_late_call = False
        if run.deadline is not NO_DEADLINE:  # A call that began at once has not told its deadline yet.
            self._forget_taken(keep=0)
            self._under_way.append((self.progress.written, run))

    def channel_filled(self) -> None:
        self._forget_taken(keep=0)

    def channel_drained(self, now: float) -> None:
        """Judge the oldest reply that is still under way, or else the one that has just arrived."""
        self._forget_taken(keep=1)
        if self._under_way:
            _, run = self._under_way[0]
            self.overload.record(run, now)

    def _forget_taken(self, *, keep: int) -> None:
        taken = self.progress.taken
        while len(self._under_way) > keep:
            end, _ = self._under_way[0]
            if end > taken:
                return
            self._under_way.popleft()
