"""Watches and listeners of both releases follow a rolling upgrade, and see no gap while metadata changes."""

from contextlib import ExitStack

from upgrade.releases import TODAY
from upgrade.running import Program, addresses

NAMES = ["ann@127.0.0.1", "ben@127.0.0.1", "cem@127.0.0.1"]
LAST_WEIGHT = 30


def test_watches_listeners_and_updates_during_a_rolling_upgrade(tmp_path, last_release):
    peers = addresses(NAMES)
    with ExitStack() as stack:

        def start(release, name):
            options = {"listen_port": peers[name][1], "peers": peers, "contact_nodes": NAMES}
            return stack.enter_context(Program(release, "follower.py", tmp_path, name, **options))

        def meet():
            for program in programs.values():
                program.ask("meet", NAMES)

        def update_weights(name):
            programs[name].ask("set_weights", LAST_WEIGHT)
            for program in programs.values():
                weights = program.ask("weights_up_to", name, LAST_WEIGHT)
                last_registered = len(weights) - weights[::-1].index(0)
                assert None not in weights[last_registered:], program

        programs = {name: start(last_release, name) for name in NAMES}
        meet()
        step = 0
        for name in NAMES[:-1]:
            programs[name].stop()
            programs[name] = start(TODAY, name)
            assert programs[name].ask("nodes_when_ready") == NAMES
            meet()
            for writer in (name, NAMES[-1]):
                step += 1
                programs[writer].ask("step", step)
                changes = [program.ask("has_step", step) for program in programs.values()]
            assert [status for node, status in changes[-1] if node == name] == ["joined", "left", "joined"]
            update_weights(name)
        update_weights(NAMES[-1])  # It still runs the last release.
        for program in programs.values():
            assert program.ask("nodes_when_ready") == NAMES
            assert program.ask("read_after_aclose") == []
