"""Three nodes are upgraded one by one from the last release, under load, as ``docs/how-to/upgrade.md`` says.

``scripts/shop.py`` is the load. It uses only the public API, so this test also shows that a refactoring has changed no
message. In the mixed cluster, every node uses each feature on both others: from new to old and from old to new.
A client of each release, ``scripts/customer.py``, does the same. The options are the defaults, except for addresses,
contacts and ``admin_nodes``.
"""

from __future__ import annotations

import time
from collections import Counter
from contextlib import ExitStack

import pytest

from harness.erlang.nodes import Epmd
from upgrade.releases import TODAY
from upgrade.running import Program, addresses
from upgrade.scripts.samples import KEYS, describe

NAMES = [BERLIN, LISBON, OSAKA] = ["shop-berlin@127.0.0.1", "shop-lisbon@127.0.0.1", "shop-osaka@127.0.0.1"]
LEASE_AND_MORE = 15.0  # seconds: the default lease, and the time that a node takes to notice its end
PATIENCE = 90.0
#: Reasons to refuse a message that was understood. Restarts and late messages cause them.
HARMLESS = ("own_entry", "removed_before", "copy_under_way")
WORK = ["service_calls", "entities", "maps", "broadcasts", "reminders"]
DEALINGS = ["calls", "casts", "rpc", "spawns", "links_and_monitors", "registry", "groups", "global_names"]


class Cluster:
    """The running nodes, and the records of all nodes so far. A *life* is one run of a node."""

    def __init__(self, directory, carrier, stack):
        self._directory, self._stack = directory, stack
        self._epmd = stack.enter_context(Epmd()) if carrier == "inet_tcp" else None
        self._peers = addresses(NAMES)
        self._dealings = DEALINGS if self._epmd else [*DEALINGS, "streams"]
        self.lives: dict[str, Program] = {}
        self.running: dict[str, Program] = {}  # by life
        self.clients: list[Program] = []
        self.records = {}  # by life
        self._first_broadcast = {}  # by the lives of receiver and sender: from which number on none may be missing

    def start(self, release, name):
        life = f"{name} of {release.commit}, start {len(self.lives) + 1}"
        carrier = self._carrier()
        if not self._epmd:
            carrier["listen_port"] = self._peers[name][1]
        program = Program(
            release, "shop.py", self._directory, name, life=life, contact_nodes=NAMES, admin_nodes=NAMES, **carrier
        )
        self.lives[life] = self.running[life] = self._stack.enter_context(program)
        return program

    def start_client(self, release):
        client = Program(release, "customer.py", self._directory, "client", contact_nodes=NAMES, **self._carrier())
        self.clients.append(self._stack.enter_context(client))

    def _carrier(self):
        if self._epmd:
            return {"proto_dist": "inet_tcp", "epmd_port": self._epmd.port}
        return {"peers": self._peers}

    def put_to_work(self, *programs):
        for program in programs:
            program.ask("open")
        self.look()
        for receiver in self.running:
            for sender in self.running:
                # The step that is under way may have sent its broadcasts before the receiver subscribed.
                first = 0 if self.running[sender] in programs else self.done(sender, "broadcasts") + 1
                self._first_broadcast.setdefault((receiver, sender), first)
        for program in programs:
            program.ask("fill_catalogue")
            program.ask("greet_conversations")
        for program in programs:
            program.ask("work")
        self._set_partners(NAMES)

    def restart(self, name, release):
        (life,) = [life for life, program in self.running.items() if program.name == name]
        self._set_partners([other for other in NAMES if other != name])
        self.running[life].ask("rest")
        self.wait_for_broadcasts()
        self.running[life].ask("close")
        self.look()
        self.running.pop(life).terminate()
        self.wait_for_work(3)  # the node misses writes, and has to catch up
        self.put_to_work(self.start(release, name))

    def _set_partners(self, names):
        for program in self.running.values():
            program.ask("set_partners", [name for name in names if name != program.name])

    def done(self, life, work):
        return self.records[life]["done"].get(work, 0)

    def look(self):
        """Fetch the records, and fail at the first fault."""
        for life, program in self.running.items():
            record = self.records[life] = program.ask("record")
            assert not record["failures"], f"{life}: " + "\n".join(record["failures"])
            refused = {what: count for what, count in record["refused"].items() if not what.endswith(HARMLESS)}
            assert not refused, f"{life} has not understood messages of its peers"

    def wait(self, lacking):
        """Wait until ``lacking`` names nothing."""
        deadline = time.monotonic() + PATIENCE
        while True:
            self.look()
            if not (rest := lacking()):
                return
            assert time.monotonic() < deadline, f"{lacking.__name__} after {PATIENCE:g} s: {str(rest)[:3000]}"
            time.sleep(0.5)

    def wait_for_work(self, steps, *, dealings=False, seconds=0.0):
        """Wait until each node has done each kind of work again, and until ``seconds`` have passed."""
        self.look()
        end = time.monotonic() + seconds
        goals = {(life, work): self.done(life, work) + steps for life in self.running for work in WORK}
        for life, program in self.running.items() if dealings else ():
            works = [f"{dealing} with {peer}" for dealing in self._dealings for peer in NAMES if peer != program.name]
            goals |= {(life, work): self.done(life, work) + 1 for work in works}

        def work_not_done():
            return [work for work, goal in goals.items() if self.done(*work) < goal] or time.monotonic() < end

        self.wait(work_not_done)

    def wait_for_broadcasts(self):
        """The running nodes get each broadcast that has been sent so far, once."""
        self.look()
        sent = {life: self.done(life, "broadcasts") for life in self.running}

        def broadcasts_missing():
            missing = {}
            for (receiver, sender), first in self._first_broadcast.items():
                for kind in ("pubsub", "gossip") if receiver in sent and sender in sent else ():
                    heard = Counter(self.records[receiver]["heard"].get(f"{kind} of {sender}", ()))
                    assert max(heard.values(), default=1) == 1, f"{receiver} got {kind} of {sender} twice"
                    if numbers := [number for number in range(first, sent[sender]) if number not in heard]:
                        missing[receiver, kind, sender] = numbers
            return missing

        self.wait(broadcasts_missing)

    def agreed_view(self):
        """Wait until all nodes name the same members, leaders and owners, and have the whole catalogue."""
        views = []

        def disagreement():
            views[:] = [program.ask("view") for program in self.running.values()]
            view = views[0]
            whole = {
                "members": view["members"] == NAMES,
                "leaders": view["leaders"][0] is not None and view["leaders"][1:] == NAMES,
                "hosts": set(view["hosts"]) == set(NAMES),
                "catalogue": len(view["catalogue"]) == len(KEYS),
            }
            bad = [part for part in view if not whole.get(part, True) or any(v[part] != view[part] for v in views)]
            return {part: [view[part] for view in views] for part in bad}

        self.wait(disagreement)
        return views[0]

    def fences_above_the_leader(self):
        """The leader by votes has the highest token that any node has ever had."""
        present = max(self.records[life]["fence"] or 0 for life in self.running)
        return [fence for record in self.records.values() for fence in record["fences"] if fence > present]

    def use_all_features(self):
        """These are too much work for each step. One mixed cluster has all directions between the releases."""
        for program in self.running.values():
            program.ask("use_entities")
        for client in self.clients:
            client.ask("visit", NAMES)

    def run(self, seconds):
        """Let the three nodes work together. Returns what they agree on."""
        self.agreed_view()
        end = time.monotonic() + seconds
        before = {life: Counter(self.records[life]["resent"]) for life in self.running}
        for program in self.running.values():
            program.ask("change_global_names")
        self.wait_for_work(3, dealings=True, seconds=end - time.monotonic())
        for life in self.running:  # a late copy from each peer is harmless, but they compare twice a second
            resent = Counter(self.records[life]["resent"]) - before[life]
            assert max(resent.values(), default=0) <= 4, f"{life} is sent an equal map again and again: {resent}"
        self.wait_for_broadcasts()
        self.wait(self.fences_above_the_leader)
        view = self.agreed_view()
        return {part: view[part] for part in ("places", "catalogue")}


@pytest.mark.timeout(900)
def test_three_nodes_are_upgraded_one_by_one_under_load(last_release, tmp_path):
    restarts = [(LISBON, TODAY, 0), (BERLIN, TODAY, LEASE_AND_MORE), (OSAKA, TODAY, 0)]
    restart_under_load(restarts, "barrel_p2p", last_release, tmp_path)


@pytest.mark.costly
@pytest.mark.timeout(900)
@pytest.mark.parametrize("carrier", ["barrel_p2p", "inet_tcp"])
def test_three_nodes_are_upgraded_one_by_one_under_load_and_go_back(carrier, last_release, tmp_path):
    restarts = [
        (LISBON, TODAY, LEASE_AND_MORE),
        (BERLIN, TODAY, LEASE_AND_MORE),
        (OSAKA, last_release, LEASE_AND_MORE),  # an old node can restart in the middle, and joins new ones then
        (OSAKA, TODAY, 0),
        *((name, last_release, 0) for name in (OSAKA, BERLIN, LISBON)),
    ]
    restart_under_load(restarts, carrier, last_release, tmp_path)


def restart_under_load(restarts, carrier, last_release, tmp_path):
    """Each restart has a node, its new release, and the seconds for which the cluster then works."""
    with ExitStack() as stack:
        cluster = Cluster(tmp_path, carrier, stack)
        cluster.put_to_work(*[cluster.start(last_release, name) for name in NAMES])
        cluster.start_client(last_release)
        cluster.start_client(TODAY)
        at_first = cluster.run(0)

        for name, release, seconds in restarts:
            cluster.restart(name, release)
            assert cluster.run(seconds) == at_first
            if (name, release) == (BERLIN, TODAY):
                cluster.use_all_features()

        for client in cluster.clients:
            assert client.ask("rest") > 0
        for program in cluster.running.values():
            program.ask("rest")
        cluster.wait_for_broadcasts()
        check_entities(cluster)
        check_replicas(cluster)
        check_reminders(cluster)
        check_logs(cluster)


def check_entities(cluster):
    """Each save that has returned is there once, in the order of its caller."""
    conversations = next(iter(cluster.running.values())).ask("conversations")
    for life in cluster.lives:
        for key, lines in enumerate(conversations):
            saved = ["hello", *range(key, cluster.done(life, "entities"), len(KEYS))]
            assert [line for writer, line in lines if writer == life] == saved, f"{life}, key {KEYS[key]!r:.80}"


def check_replicas(cluster):
    """Each node has all writes of all lives, and no key that was removed."""
    writes = {life: cluster.done(life, "maps") for life in cluster.lives}
    expected = {
        describe((life, number)): describe(KEYS[number % len(KEYS)])
        for life, count in writes.items()
        for number in range(count)
        if number % 3 != 0 or number + 2 >= count
    }

    def wrong_entries():
        maps = [kept for program in cluster.running.values() for kept in program.ask("contents")]
        counters = [cluster.records[life]["visits"] for life in cluster.running]
        return [kept.items() ^ expected.items() for kept in maps if kept != expected] + [
            counts.items() ^ writes.items() for counts in counters if counts != writes
        ]

    cluster.wait(wrong_entries)


def check_reminders(cluster):
    """Each reminder fires at least once, and a repetition has the same token."""

    def fired():
        return {tuple(reminder) for record in cluster.records.values() for reminder in record["fired"]}

    def reminders_not_fired():
        return reminders - {(life, number) for life, number, _ in fired()}

    reminders = {(life, number) for life in cluster.lives for number in range(cluster.done(life, "reminders"))}
    cluster.wait(reminders_not_fired)
    assert len(fired()) == len(reminders)


def check_logs(cluster):
    """Only the nodes that are away give a reason for warnings."""
    for program in [*cluster.lives.values(), *cluster.clients]:
        away = ("WARNING barrel_p2p.connect ", "WARNING barrel_p2p.membership ")
        assert [line for line in program.complaints() if not line.startswith(away)] == [], program
