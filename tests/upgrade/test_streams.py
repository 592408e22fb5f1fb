"""Uploads to a late reader, between today's code and the last release. Each recalls the other's loans."""

from upgrade.releases import TODAY
from upgrade.running import Program, addresses

OLD = "old@127.0.0.1"
NEW = "new@127.0.0.1"
UPLOADS = 12
BUDGET = 10 << 20  # less than the loans of two uploads


def test_uploads_pass_in_both_directions_and_hold_up_no_message(tmp_path, last_release):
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
