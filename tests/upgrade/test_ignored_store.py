"""States that 0.12.0 has saved on the disks, while it ignored the ``store`` of their class."""

from harness.storage.postgres import Postgres
from upgrade.releases import TODAY, V0_12_0, built
from upgrade.running import Program


def test_the_states_stay_safe_and_move_as_the_upgrade_page_says(tmp_path, old_files):
    def start(release, **options):
        program = Program(release, "shelves.py", tmp_path, "shop@127.0.0.1")
        program.ask("host", url, options)
        return program

    def write():
        with start(built(V0_12_0)) as host:
            assert host.ask("put", "tea") == ["tea"]

    with Postgres() as server:
        url = server.new_schema()
        old_files("ignored-store", write)
        with start(TODAY) as host:
            refusal = host.ask("refusal")
            assert "has states on its disk" in refusal and "Shelf.store" in refusal
        with start(TODAY, store=None) as host:
            assert host.ask("put", "jam") == ["tea", "jam"]
            host.ask("back_up", "shelves.backup")
        with start(TODAY) as host:
            host.ask("restore", "shelves.backup")
            assert host.ask("put", "salt") == ["tea", "jam", "salt"]
