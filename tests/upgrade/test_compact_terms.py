"""Records and attrs classes between today's code and earlier releases."""

from upgrade.releases import TODAY, V0_8_0, built
from upgrade.running import Program, addresses

OLD, NEW, NEXT = "old@127.0.0.1", "new@127.0.0.1", "next@127.0.0.1"


def test_each_hop_is_compact_also_after_a_rollback(tmp_path, last_release):
    peers = addresses([OLD, NEW, NEXT])

    def start(release, name):
        return Program(release, "catalog.py", tmp_path, name, listen_port=peers[name][1], peers=peers)

    with start(last_release, OLD) as old, start(TODAY, NEW) as new:
        with start(TODAY, NEXT) as upgraded:
            assert new.ask("send_orders", [NEXT, OLD]) < 150_000
            assert old.ask("send_orders", [NEW, NEXT]) < 150_000
            upgraded.stop()
        for peer in old, new:
            peer.ask("await_disconnect", NEXT)  # A call on the connection to the former run would be lost.
        with start(last_release, NEXT):
            assert new.ask("send_orders", [NEXT, OLD]) < 150_000
        assert new.ask("finds_article", [OLD])
        assert old.ask("finds_article", [NEW])


def test_a_state_under_a_key_with_caches_is_listed_backed_up_and_moved(tmp_path, old_files):
    def write():
        with Program(built(V0_8_0), "catalog.py", tmp_path, OLD, listen_port=0) as old:
            old.ask("host")
            old.ask("put", "tea", 3)

    old_files("keys-with-caches", write)
    with Program(TODAY, "catalog.py", tmp_path, OLD, listen_port=0) as new:
        new.ask("host")
        new.ask("put", "milk", 1)
        assert new.ask("states") == [["milk", 1], ["tea", 3]]
        assert new.ask("backup") == 2
        new.ask("move")
        assert new.ask("state", "tea") == 3
