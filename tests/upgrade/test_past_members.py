"""The last release gets the rows of past members, from today's nodes and from their files, and gives them back."""

from contextlib import ExitStack

import pytest

from harness.waiting import block_until
from upgrade.releases import TODAY
from upgrade.running import Program, addresses

NAMES = WRITER, AWAY, SHOP, HEIR = [f"{name}@127.0.0.1" for name in ("writer", "away", "shop", "heir")]
REMOVED, KEPT = 0, 1  # positions of sample keys


@pytest.mark.parametrize("way", ["file", "wire"])
@pytest.mark.parametrize("direction", ["upgrade", "rollback"])
def test_a_key_stays_removed_a_month_after_its_writer_has_stopped(tmp_path, last_release, way, direction):
    giver, taker = (last_release, TODAY) if direction == "upgrade" else (TODAY, last_release)
    peers = addresses(NAMES)
    with ExitStack() as stack:

        def start(release, name, days_ago=0):
            options = {"listen_port": peers[name][1], "peers": peers, "days_ago": days_ago}
            return stack.enter_context(Program(release, "keeper.py", tmp_path, name, **options))

        def copy(program, source, keys):
            program.ask("read_map", "m")
            program.ask("join", source.name)
            block_until(lambda: len(program.ask("read_map", "m")) == keys, 60)
            program.ask("sync_map", "m")

        writer, away, shop = (start(giver, name, days_ago=30) for name in (WRITER, AWAY, SHOP))
        writer.ask("write_map", "m", [(REMOVED, 0), (KEPT, 0)], [])
        for program in (shop, away):
            copy(program, writer, keys=2)
        away.stop()
        writer.stop()
        shop.ask("write_map", "m", [], [REMOVED])
        shop.stop()

        shop = start(giver, SHOP, days_ago=30)
        assert shop.ask("tombstones", "m") == 1
        shop.ask("run_for", 30)
        block_until(lambda: shop.ask("tombstones", "m") == 0, 60)
        shop.kill()
        shop = start(giver, SHOP)
        assert len(shop.ask("read_map", "m")) == 1
        if way == "wire":
            heir = start(taker, HEIR)
            copy(heir, shop, keys=1)
            shop.stop()
        else:
            shop.stop()
            heir = start(taker, SHOP)
        assert len(heir.ask("read_map", "m")) == 1

        away = start(last_release, AWAY)
        copy(away, heir, keys=1)
        assert len(heir.ask("read_map", "m")) == 1
