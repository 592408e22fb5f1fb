"""A node of the last release that has no function for a reminder must not give it to its subscribers."""

from __future__ import annotations

from upgrade.releases import TODAY
from upgrade.running import Program, addresses

NAMES = [NEW, OLD] = ["new@127.0.0.1", "old@127.0.0.1"]


def test_the_last_release_swallows_no_reminder_of_a_function(last_release, tmp_path):
    peers = addresses(NAMES)

    def start(release, name):
        options = {"listen_port": peers[name][1], "peers": peers, "contact_nodes": NAMES}
        return Program(release, "postman.py", tmp_path, name, handles=release is TODAY, **options)

    with start(TODAY, NEW) as new, start(last_release, OLD) as old:
        new.ask("meet")
        old.ask("meet")
        new.ask("wait_for", "ticks", 1)
        new.ask("remind", "mail", [99], 8)
        new.ask("remind", "mail", list(range(10)), 0)
        old.ask("cancel", "mail", 99)
        old.ask("remind", "mail", list(range(10, 20)), 10)
        assert sorted(new.ask("wait_for", "handled", 20)) == [["mail", number] for number in range(20)]
        old.ask("remind", "other", list(range(20)), 0)
        assert {kind for kind, _ in old.ask("wait_for", "heard", 1) + new.ask("wait_for", "heard", 1)} == {"other"}
        ticks = new.ask("wait_for", "ticks", 10)
        assert ticks == list(range(ticks[0], ticks[-1] + 1))
        of_first_node = ("could not join", "is ready alone")  # while the other one is still starting
        complaints = new.complaints() + old.complaints()
        assert not [line for line in complaints if not any(text in line for text in of_first_node)]
