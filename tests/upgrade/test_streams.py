"""Byte streams between today's code and the last release."""

from upgrade.releases import TODAY
from upgrade.running import Program, addresses

OLD = "old@127.0.0.1"
NEW = "new@127.0.0.1"
UPLOADS = 12
BUDGET = 10 << 20  # less than the loans of two uploads


def test_uploads_pass_in_both_directions_and_hold_up_no_message(tmp_path, last_release):
    """The reader is late, and each node recalls the other's loans."""
    peers = addresses([OLD, NEW])

    def start(release, name):
        _, port = peers[name]
        return Program(release, "uploads.py", tmp_path, name, listen_port=port, peers=peers, max_unread_bytes=BUDGET)

    with start(last_release, OLD) as old, start(TODAY, NEW) as new:
        for writer, reader in ((old, new), (new, old)):
            writer.ask("begin", reader.name, UPLOADS)
            assert writer.ask("ping", reader.name)
            reader.ask("read")
            assert writer.ask("intact") == UPLOADS
        assert old.complaints() == new.complaints() == []


def test_the_last_release_keeps_its_limit_and_is_an_end_of_a_tunnel(tmp_path, last_release):
    peers = addresses([OLD, NEW])

    def start(release, name, **options):
        _, port = peers[name]
        return Program(release, "crowd.py", tmp_path, name, listen_port=port, peers=peers, **options)

    with start(last_release, OLD) as old, start(TODAY, NEW, max_streams=1000) as new:
        assert (old.ask("count", NEW), new.ask("count", OLD)) == (239, 240)
        assert new.ask("echo_through_a_port", OLD, "hello") == "hello"
        new.ask("expose")
        assert old.ask("is_cut", NEW)
        assert old.complaints() == new.complaints() == []
