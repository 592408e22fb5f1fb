"""Uploads to a late reader, between today's code and 0.5.0, which knows no grants."""

from upgrade.releases import TODAY, V0_5_0, built
from upgrade.running import Program, addresses

OLD = "old@127.0.0.1"
NEW = "new@127.0.0.1"
UPLOADS = 6  # more than the budget and the connection's own window together


def test_uploads_pass_in_both_directions_and_hold_up_no_message(tmp_path):
    peers = addresses([OLD, NEW])

    def start(release, name, **options):
        return Program(release, "uploads.py", tmp_path, name, listen_port=peers[name][1], peers=peers, **options)

    with start(built(V0_5_0), OLD) as old, start(TODAY, NEW, max_unread_bytes=10 << 20) as new:
        for writer, reader in ((old, new), (new, old)):
            writer.ask("begin", reader.name, UPLOADS)
            assert writer.ask("ping", reader.name)
            reader.ask("read")
            assert writer.ask("intact") == UPLOADS
        assert old.complaints() == new.complaints() == []
