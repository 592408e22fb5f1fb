"""A list of members of a registered ``IntEnum`` has other bytes in 0.4.0 than in 0.3.0. Both forms are found."""

from __future__ import annotations

import pytest

from upgrade.releases import TODAY, V0_3_0, V0_4_0, built, needs_release
from upgrade.running import Program

pytestmark = pytest.mark.timeout(600)


def test_entities_maps_and_retries_find_the_data_of_either_release(tmp_path, old_files):
    def run(release):
        return Program(release, "roles.py", tmp_path, "site@127.0.0.1")

    def write():
        for commit, users, amount in (V0_3_0, ["old", "both", "gone"], 1), (V0_4_0, ["new", "both"], 10):
            with run(built(commit)) as site:
                for user in users:
                    site.ask("visit", user, amount)
                    site.ask("order", user)
                site.terminate()

    old_files("enum-keys", write)

    with run(TODAY) as site:
        for user, amount in ("old", 1), ("new", 10):
            assert site.ask("order", user) == [1, 2, 3, 4]
            assert site.ask("stored", user) == [[amount, amount]] * 4
            assert site.ask("visit", user, 100) == [[100 + amount] * 2] * 4
        assert not [line for line in site.complaints() if "0.3.0" in line and "'new'" in line]
        for text in "adopts the record", "adopts the entry", "for a retry of":
            assert any(text in line for line in site.complaints())

        assert site.ask("visit", "both", 100) == [[110, 110]] * 3 + [[111, 111]]
        assert site.ask("order", "both") == [5, 6, 7, 4]
        assert site.ask("under_numbers", "both") == [1, 1]
        for text in "has two records", "has two entries", "twice, on 0.3.0 and on 0.4.0":
            assert any(text in line for line in site.complaints())
        for user in "old", "both", "gone":
            site.ask("delete", user)
        site.terminate()

    with run(TODAY) as site:
        for user in "old", "both", "gone":
            assert site.ask("visit", user, 5) == [[5, 5]] * 4
            assert site.ask("under_numbers", user) == [1, 1]


@needs_release(V0_4_0)
def test_a_program_of_0_4_0_keeps_both_keys_and_can_go_back(tmp_path):
    for count, release in enumerate([built(V0_4_0), TODAY, built(V0_4_0), TODAY], 1):
        with Program(release, "roles.py", tmp_path, "site@127.0.0.1") as site:
            assert site.ask("visit_numbers", "ann") == [count, count]
            assert site.ask("visit", "ann", 10) == [[10 * count] * 2] * 4
            site.terminate()
