"""A rolling upgrade changes no map, and each run gets each broadcast of its time once."""

from contextlib import ExitStack

from upgrade.releases import TODAY
from upgrade.running import Program, addresses

NAMES = ["ann@127.0.0.1", "ben@127.0.0.1", "cem@127.0.0.1"]


def test_values_removals_and_broadcasts_during_a_rolling_upgrade(tmp_path, last_release):
    peers = addresses(NAMES)
    with ExitStack() as stack:

        def start(release, name):
            options = {"listen_port": peers[name][1], "peers": peers, "contact_nodes": NAMES}
            return stack.enter_context(Program(release, "tokens.py", tmp_path, name, **options))

        def step(number, writer):
            for program in programs.values():
                program.ask("meet", len(NAMES))
            programs[writer].ask("step", number)
            for program in programs.values():
                heard, tombstones = program.ask("has_step", number, NAMES)
                assert len(heard) == len(set(heard))
                assert tombstones == [number + 1] * 2

        programs = {name: start(last_release, name) for name in NAMES}
        step(0, NAMES[0])
        for number, name in enumerate(NAMES, 1):
            programs[name].stop()
            programs[name] = start(TODAY, name)
            step(number, writer=NAMES[1])
            programs[name].ask("flush")  # At first, only nodes of the last release can confirm it.
        heard, _ = programs[NAMES[-1]].ask("has_step", len(NAMES), NAMES)
        assert heard == [len(NAMES)], "upgraded neighbours repeat nothing"
