"""Plays bursts on two nodes, and collects what can be observed of them.

On each node, a process named ``stage`` takes steps for the test, and gets the log of all other processes. An
observation is a dict. Its keys say what was observed, and its values have labels in place of pids and references.
"""

import asyncio
import itertools
import time
from collections import defaultdict

from barrel_p2p import Atom, Pid, Reference
from interop.oracle.scripts import GLOBALS, GROUPS, NAMES, ROOTS, walk, with_atoms

SETTLE_S = 15  # Then the observation says that the nodes haven't settled.
QUIET_POLLS = 3  # Each poll includes a round trip between the nodes.
POLL_S = 0.002


class Side:
    """Two nodes of OTP or of this library. ``stages`` has their names as ``nodes``, and ``ask(node, *step)``."""

    def __init__(self, stages):
        self.nodes = stages.nodes  # by the labels "a" and "b"
        self.ask = stages.ask
        self.labels = {}
        self.label_of = {}
        self.alive = set()
        self.alive_before = set()
        self.events = []
        self.actor = None  # until its burst is done
        self.is_disconnect = False

    async def reset(self):
        """End all that the last script has left."""
        while self.alive:
            for pid in self.alive:
                await self.ask(pid.node, "exit", pid, "kill")
            await self.settle()
        timers = [timer for label, timer in self.labels.items() if label.startswith("tim")]
        for timer, node in itertools.product(timers, self.nodes.values()):
            await self.ask(node, "cancel_timer", timer)
        self.labels = dict(with_atoms(list(self.nodes.items())))
        self.label_of = {}
        self.alive_before = set()

    async def play(self, actor, steps):
        """Begin a burst."""
        self.events = []
        self.actor = None
        self.is_disconnect = actor in self.nodes
        if self.is_disconnect:  # The stage itself takes this step, because no link can end it.
            for _, (_, peer) in steps:
                await self.ask(self.nodes[actor], "disconnect", self.nodes[peer])
            return
        await self._start_roots(actor)
        self.alive_before = set(self.alive)
        match steps:
            case [("after_crossing", parts, decision)]:
                await asyncio.gather(*(self._tell(label, "aside", aside) for label, *aside in parts))
                await self.settle(POLL_S)
                steps = [decision]
        self.actor = self.labels.get(actor)
        await self._tell(actor, "burst", steps)

    async def _tell(self, label, kind, steps):
        pid = self.labels.get(label)
        if pid in self.alive:
            await self.ask(pid.node, "tell", pid, (kind, steps, dict(self.labels)))

    async def _start_roots(self, actor):
        for root in ROOTS:
            if root not in self.labels or (root == actor and self.labels[root] not in self.alive):
                node = self.nodes[root[0]]
                pid = await self.ask(node, "start", "plain", ("puppet", root, node, root[1] == "2"))
                await self._note(root, pid)

    async def _note(self, label, value):
        if value in self.label_of:
            return
        self.labels[Atom(label)] = value
        self.label_of[value] = str(label)
        if type(value) is Pid:
            self.alive.add(value)
            await self.ask(value.node, "monitor", "watch", value)

    async def settle(self, pause=0.0):
        """Wait until the burst is done, nothing happens any more, and the nodes agree. Return the observation."""
        deadline = time.monotonic() + SETTLE_S
        quiet = 0
        views = {}
        children = {}
        for here, peer in itertools.cycle(["ab", "ba"]):
            must_wait = quiet > QUIET_POLLS or self.events[-1:] == [("busy",)]
            await asyncio.sleep(pause or (POLL_S if must_wait else 0))
            if quiet == 1:  # A supervisor answers only when it has done its work.
                children = await self._children()
            has_news, views[here] = await self._look(here, peer)
            quiet = 0 if has_news else quiet + 1
            is_quiet = quiet >= QUIET_POLLS and self.actor not in self.alive
            is_settled = is_quiet and all(views["a"][name] == views["b"][name] for name in GLOBALS + GROUPS)
            if is_settled or time.monotonic() > deadline:
                names = {("name", node, name): holder for node in views for name, holder in views[node].items()}
                return names | dict(walk(list(children.items()), self._plain)) | self._history(is_settled)

    async def _children(self):
        supervisors = [pid for pid in self.alive if self.label_of[pid].split(".")[-1][:3] in ("sup", "dyn")]
        return {("children", pid): await self.ask(pid.node, "which_children", pid) for pid in supervisors}

    async def _look(self, here, peer):
        """Fetch the log of a node. Return whether it had entries, and the node's view of names and groups."""
        events, holders = await self.ask(self.nodes[here], "look", self.nodes[peer], NAMES + GLOBALS, GROUPS)
        for event in events:
            match event:
                case ("bound", _, (label, value)) if label != "watch":
                    await self._note(label, value)
                case ("DOWN", _, _, pid, _):
                    self.alive.discard(pid)
                case ("done", _, _):
                    self.actor = None
        self.events += events
        labels = [sorted(map(self._plain, each)) if type(each) is list else self.label_of.get(each) for each in holders]
        return bool(events), dict(zip(NAMES + GLOBALS + GROUPS, labels, strict=True))

    def _history(self, is_settled):
        """The events of a burst, in lists only where OTP defines their order."""
        seen = defaultdict(list)
        seen["settled",] = is_settled
        seen["alive",] = sorted(map(self._plain, self.alive))
        for event in self.events:
            match walk(event, self._plain):
                case ("DOWN", _, _, who, reason) if event[3] in self.alive_before:
                    seen["ended", who] = reason
                case ("result", _, (number, operation, result)):
                    seen["result", operation, number] = result
                case ("life", who, what):
                    tree = who if "dyn" in who else who.split(".")[0]  # Dynamic children have no order.
                    seen["life", tree].append((who, what))
                case ("got", who, _) if event[1] not in self.alive and "ser" not in who:
                    pass  # A puppet may end before it looks into its mailbox.
                case ("got", _, (_, "join" | "leave", _, _)) if self.is_disconnect:
                    pass  # ALLOWED: members leave a group when their node fails, and not with a connection
                case ("got", who, (ref, "join" | "leave" as what, _, pids)):
                    for pid in pids:
                        seen["got", who, ref, pid].append(what)
                case ("got", who, (("DOWN", _, _, sender, _) | (_, sender, *_)) as message):
                    _add_message(seen["got", who, sender], message)
        return seen

    def _plain(self, part):
        match part:
            case str() if "@" in part:
                return part[0]
            case str():
                return str(part)
            case Pid() | Reference():
                return self.label_of.get(part, "?")
            case ("exception", "RuntimeError", _) | ("crash", list()):
                return "crash"  # ALLOWED: the exit reason of an exception has its own form
            case ("msg", sender, what, _):
                return "msg", sender, what
            case None:
                return "undefined"
        return part


def _add_message(messages, message):
    """The notices of one death have no order, so those after the last plain message are sorted."""
    messages.append(message)
    first = max((position + 1 for position, each in enumerate(messages) if each[0] == "msg"), default=0)
    messages[first:] = sorted(messages[first:], key=repr)
