"""Writes random scripts.

A script is a list of bursts. A burst is an actor and the steps that it takes without a pause. A step is a tuple, in
which ``("$", label)`` stands for the latest pid, reference, timer or node of that label.

A *puppet* is a plain process that takes steps and logs its messages. A *tidy* process awaits while it ends. The label
of a child begins with that of its supervisor, and a dot.
"""

import itertools
import random
from collections import defaultdict

from barrel_p2p import Atom

NAMES = ["n1", "n2"]
GLOBALS = [("global", "g1"), ("global", "g2")]
RESOURCES = ["r1", "r2"]
GROUPS = ["x", "y"]
#: Puppets that start when they are needed. The letter is their node. Those with the number 2 are tidy.
ROOTS = ["a1", "a2", "b1", "b2"]
KINDS = ["puppet", "server", "supervisor", "dynamic"]
REASONS = ["normal", "kill", "shutdown", ("shutdown", 1), "other"]
RESTARTS = ["permanent", "transient", "temporary"]
#: A script draws its steps from a few of these lists, so that the steps meet. Repetitions are weights.
THEMES = [
    "puppet link link unlink is_alive end",
    "monitor monitor demonitor kill_and_wait send",
    "rpc probe monitor_node",
    "alias unalias send_alias send_alias",
    "register register unregister whereis send depose",
    "set_lock set_lock set_lock del_lock trans end",
    "timer cancel_timer outlive_timer",
    "server server call call cast cast stop impatient",
    "join join leave pg_monitor pg_demonitor",
    "supervisor dynamic add add add child child child exit stop call",
    "supervisor supervisor child",
    "orphan orphan cross cross link",
    "server supervisor bad_request bad_request stop_self time_out",
]
BURSTS = 20
LARGE = 140_000  # bytes; the signals of other processes may pass such a message
BULK = 3_000_000  # bytes; such a message is still under way when the rest of its burst is sent
NEVER_MS = 99_000


def script_of(seed):
    return _Writer(random.Random(seed)).script()


def ref(label):
    return ("$", label)


def walk(term, change):
    """A copy of a term, with ``change`` applied to each part, from the inside out."""
    if type(term) in (tuple, list):
        term = type(term)([walk(part, change) for part in term])
    return change(term)


def with_atoms(term):
    return walk(term, lambda part: Atom(part) if type(part) is str else part)


class _NoneYet(Exception):
    """A step needs something that the script hasn't made."""


class _Writer:
    def __init__(self, rng):
        self.rng = rng
        self.numbers = itertools.count(1)
        self.made = defaultdict(list, puppet=list(ROOTS))  # labels, by kind or by (kind, owner)
        self.home = {root: root[0] for root in ROOTS}
        self.dynamic_restart = {}  # OTP's simple_one_for_one has one rule for all children

    def script(self):
        themes = self.rng.sample(THEMES, self.one(2, 3, 5))
        operations = " ".join(["exit trap_exit", *themes]).split()
        script = []
        while len(script) < BURSTS:
            script += self.bursts(operations)
        if self.rng.random() < 0.05:
            here, peer = self.one("ab", "ba")
            script.insert(self.rng.randrange(5, BURSTS), (here, [("disconnect", ref(peer))]))
        return script

    def bursts(self, operations):
        """A burst of ``me`` has one ``you``, because OTP orders only the signals between two processes."""
        me = self.one(self.one(*ROOTS), self.recent("puppet", "server"))
        you = self.recent(self.one(*filter(self.made.get, KINDS)))
        chosen = self.rng.choices(operations, k=self.one(1, 1, 2, 3, 5))
        if "cross" in chosen and self.is_worker(you) and not self.is_near(me, you):
            return self.crossing_links(me, you)
        steps = []
        for operation in chosen:
            try:
                steps += self.steps(operation, me, you)
            except _NoneYet:
                continue
            if operation in KINDS:
                _, _, (_, you, *_) = steps[-1]
        if steps and not self.is_near(me, you) and (self.seldom() or steps[-1][0] == "rpc"):
            steps.insert(0, ("send", ("nobody", ref(self.home[you])), ("echo", 0), BULK))
        bursts = [(me, steps)] if steps else []
        if children := self.made["child", you]:  # Random steps seldom make a supervisor restart a child.
            victim = self.one(children[0], self.recent(("child", you)))
            bursts.append((self.one(*ROOTS), [("exit", ref(victim), self.one("kill", self.reason()))]))
        return bursts

    def crossing_links(self, me, you):
        """The outcome of the crossing is open. But one more link or unlink decides it, and a death shows it."""
        mine = self.one(["link", "unlink"], ["link", "unlink"], ["unlink", "link"], ["unlink"])
        yours = self.one(["link"], ["link"], ["link", "unlink"], ["unlink", "link"])
        # Shrinking leaves tuples whole. Without its decision, a crossing would be a race.
        my_part = (me, *((change, ref(you)) for change in mine))
        your_part = (you, *((change, ref(me)) for change in yours))
        decider, other = self.one((me, you), (me, you), (you, me))
        decision = (self.one("link", "link", "unlink"), ref(other))
        crossing = (decider, [("after_crossing", (my_part, your_part), decision)])
        return [crossing, (self.one(other, other, decider), [("quit", "other")])]

    # --- choices ------------------------------------------------------------------------------------------------------

    def one(self, *choices):
        return self.rng.choice(choices)

    def flag(self):
        return self.one(True, False)

    def seldom(self):
        return self.rng.random() < 0.15

    def reason(self):
        return self.one(*REASONS)

    def size(self):
        return LARGE if self.seldom() else 0

    def recent(self, *kinds):
        labels = [label for kind in kinds for label in self.made[kind][-4:]]
        if not labels:
            raise _NoneYet
        return self.one(*labels)

    def new(self, kind, prefix, node=None):
        label = f"{prefix}{next(self.numbers)}"
        self.made[kind].append(label)
        self.home[label] = node
        return label

    def is_worker(self, label):
        return label in self.made["puppet"] or label in self.made["server"]

    def is_near(self, me, you):
        return self.home[me] == self.home[you]

    # --- specifications -----------------------------------------------------------------------------------------------

    def spec(self, kind, node, starter, prefix=""):
        if kind == "puppet":
            node = self.one(node, node, "a", "b")
        label = self.new(kind, prefix + kind[:3], node)
        if kind == "puppet":
            return kind, label, ref(node), self.flag()
        if kind == "server":
            return self.server_spec(label, node, starter)
        if kind == "dynamic":
            self.dynamic_restart[label] = self.one(*RESTARTS)
            return kind, label, self.one(0, 1, 4), self.dynamic_restart[label]
        strategy = self.one("one_for_one", "one_for_all", "rest_for_one")
        auto_shutdown = self.one("never", "never", "any_significant", "all_significant")
        children = [self.child(label, starter, auto_shutdown != "never") for _ in range(self.one(1, 2, 3))]
        return kind, label, strategy, self.one(0, 1, 4, 4), auto_shutdown, children

    def server_spec(self, label, node, starter):
        hit = [("exit", ref(starter), self.one("kill", *REASONS)), ("sleep", 4)]  # The starter may be waiting.
        rare = self.one([("echo", "ignore")], [("crash",)], [("quit", self.reason())], [("join", "x")], hit, hit)
        init = [("trap_exit", True)] if self.flag() else []
        if self.seldom():
            init += rare
        if self.seldom():
            init.append(("start", "link", self.spec(self.one("puppet", "server"), node, starter, "own-")))
        terminate = rare if self.seldom() else []
        name = self.one(*["none"] * 6, *NAMES, *GLOBALS)
        return "server", label, name, self.flag(), init, terminate

    def child(self, parent, starter, may_be_significant=False):
        kind = self.one("puppet", "server", "server", "server" if "." in parent else "supervisor")
        spec = self.spec(kind, self.home[parent], starter, parent + ".")
        self.made["child", parent].append(spec[1])
        restart = self.one("permanent", *RESTARTS)
        timeout_ms = 30 if kind == "puppet" else 5000  # A puppet that traps exits ignores its supervisor.
        shutdown = "infinity" if kind == "supervisor" else self.one("brutal_kill", timeout_ms, timeout_ms)
        return spec, restart, shutdown, may_be_significant and restart != "permanent" and self.flag()

    # --- steps --------------------------------------------------------------------------------------------------------

    def steps(self, operation, me, you):
        """The steps of an operation. There are none if it doesn't fit these two processes."""
        for part in (self.signals, self.names_and_timers, self.requests, self.supervision):
            if steps := part(operation, me, you):
                return steps
        return []

    def signals(self, operation, me, you):
        pid = ref(you)
        is_puppet = you in self.made["puppet"]
        match operation:
            case "link" | "unlink" | "kill_and_wait":
                return [(operation, pid)]
            case "is_alive" if is_puppet:  # In OTP, this question lets a server run and end.
                return [(operation, pid)]
            case "exit":
                return [(operation, pid, self.reason())]
            case "end":
                return [self.end()]
            case "trap_exit":
                return [(operation, self.one(True, True, False))]
            case "monitor":
                to = self.address(you)
                return [(operation, self.new((operation, me), "mon"), pid if to in GLOBALS else to)]
            case "demonitor":
                return [(operation, ref(self.recent(("monitor", me))), self.flag())]
            case "alias":
                return [(operation, self.new(operation, "ali"), self.flag())]
            case "unalias":
                return [(operation, ref(self.recent("alias")))]
            case "send_alias":
                return [("send", ref(self.recent("alias")), self.echo(), self.size())]
            case "send":
                return [(operation, self.address(you), self.echo(), self.size())]
            case "monitor_node" if not self.is_near(me, you):
                return [(operation, ref(self.home[you]))]
            case "orphan":
                there = "b" if self.home[me] == "a" else "a"
                return [("spawn_and_quit", self.new("orphan", "orp"), ref(there), self.flag(), self.reason())]

    def names_and_timers(self, operation, me, you):
        pid = ref(you)
        name = self.one(*NAMES)
        is_near_puppet = self.is_near(me, you) and you in self.made["puppet"]
        match operation:
            case "register" if self.is_worker(you):
                return [(operation, self.any_name(), pid)]
            case "unregister" | "whereis":
                return [(operation, self.any_name())]
            case "set_lock" | "del_lock":
                nodes = self.one("all", "all", [ref("a")], [ref("b")])
                return [(operation, (self.one(*RESOURCES), self.one(me, me, "anybody")), nodes)]
            case "trans":
                return [(operation, (self.one(*RESOURCES), me))]
            case "depose" if is_near_puppet:
                return [("register", name, pid), ("exit", pid, self.reason()), ("is_alive", pid), ("whereis", name)]
            case "join" | "leave":
                return [(operation, self.one(*GROUPS))]
            case "pg_monitor":
                return [(operation, self.new((operation, me), "pgm"), self.one(*GROUPS))]
            case "pg_demonitor":
                return [(operation, ref(self.recent(("pg_monitor", me))))]
            case "timer" if self.is_near(me, you):
                timer = self.new(("timer", me), "tim")
                return [("send_after", timer, self.one(0, 2, NEVER_MS), self.one(pid, name)), ("sleep", 5)]
            case "cancel_timer":
                return [(operation, ref(self.recent(("timer", me))))]
            case "outlive_timer" if is_near_puppet:
                timer = self.new(("timer", me), "tim")
                return [("send_after", timer, NEVER_MS, pid), ("kill_and_wait", pid), ("cancel_timer", ref(timer))]
            case "time_out":
                return [("receive_beside_noise", self.one(0, 3))]

    def requests(self, operation, me, you):
        pid = ref(you)
        there = ref(self.home[you])
        match operation:
            case "call" | "cast" if self.is_worker(you):
                bond = (self.one("link", "unlink"), ref(me))
                finish = ("finish", self.reason())
                work = self.one(self.echo(), self.echo(), self.end(), self.signal_to(me), bond, ("sleep", 2), finish)
                return [(operation, self.address(you), work, self.size())]
            case "impatient" if _may_wait(me, you) and you in self.made["server"]:
                return [(operation, pid, ("sleep", 4))]  # Its reply comes late.
            case "stop" if _may_wait(me, you) and you not in self.made["puppet"]:
                return [(operation, pid, self.reason())]
            case "stop_self":
                return [(operation,)]
            case "bad_request" if _may_wait(me, you) and self.is_near(me, you) and you in self.made["server"]:
                return [(operation, self.one("state", "stop"), pid)]
            case "bad_request" if _may_wait(me, you) and self.is_near(me, you) and you in self.made["supervisor"]:
                return [(operation, self.one("child", "stop"), pid)]
            case "rpc":
                work = self.one(self.echo(), self.end(), self.signal_to(me), ("exit", pid, self.reason()))
                return [(operation, there, work)]
            case "probe" if you in self.made["puppet"]:
                return [("exit", pid, "kill"), ("rpc", there, ("is_alive", pid))]

    def supervision(self, operation, me, you):
        pid = ref(you)
        may_add = _may_wait(me, you) and self.is_near(me, you)
        match operation:
            case "puppet" | "server":
                return [("start", self.one("plain", "link", "monitor"), self.spec(operation, self.home[me], me))]
            case "supervisor" | "dynamic":
                return [("trap_exit", True), ("start", "link", self.spec(operation, self.home[me], me))]
            case "add" if may_add and you in self.made["supervisor"]:
                return [("start_child", pid, self.child(you, me))]
            case "add" if may_add and you in self.made["dynamic"]:
                spec = self.spec("server", self.home[you], me, you + ".")
                return [("start_dynamic", pid, spec, self.dynamic_restart[you])]
            case "child" if _may_wait(me, you):
                function = self.one("terminate_child", "terminate_child", "restart_child", "delete_child")
                return [(operation, function, pid, self.recent(("child", you)))]

    def address(self, you):
        name = self.one(*NAMES)
        return self.one(*[ref(you)] * 6, name, (name, ref(self.home[you])), self.one(*GLOBALS))

    def any_name(self):
        return self.one(*NAMES, *GLOBALS)

    def echo(self):
        return ("echo", next(self.numbers))

    def end(self):
        return self.one(("crash",), ("quit", self.reason()))

    def signal_to(self, me):
        message = ("send", ref(me), self.echo(), self.size())
        return self.one(message, ("exit", ref(me), self.reason()), ("whereis", self.any_name()))


def _may_wait(me, you):
    """Whether ``me`` can wait for ``you`` without a deadlock. A supervisor may be waiting for its child."""
    return "." not in me and me != you
