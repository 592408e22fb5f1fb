"""Stored objects pass between the last release and today."""

import subprocess
import time

from upgrade.releases import TODAY, V0_12_0, built
from upgrade.running import PATIENCE, Program

PROGRAM = """
import sys
from dataclasses import dataclass
from barrel_p2p import sendable
from barrel_p2p.term.codec import Codec

@sendable("Shop.Account")
@dataclass
class Account:
    visits: int = 0
    {field}

codec = Codec(exact_empty_str=True)
decode, encode = getattr(codec, "decode_stored", codec.decode), getattr(codec, "encode_stored", codec.encode)
data = bytes.fromhex(sys.argv[1])
print({result})
"""


def run(release, field, result, data=""):
    command = [release.python, "-c", PROGRAM.format(field=field, result=result), data]
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout.strip()


def test_the_last_release_gets_back_a_field_that_today_has_kept(last_release):
    saved = run(last_release, "tier: str = 'free'", "encode(Account(1, 'paid')).hex()")
    kept = run(TODAY, "", "encode(decode(data)).hex()", saved)
    assert run(last_release, "tier: str = 'free'", "decode(data)", kept) == "Account(visits=1, tier='paid')"


def test_objects_of_an_unregistered_class_stay_stored_and_open_with_the_line_of_the_error(tmp_path, old_files):
    def start(release):
        return Program(release, "prices.py", tmp_path, "shop@127.0.0.1")

    def write():
        with start(built(V0_12_0)) as shop:
            shop.ask("fill")
            shop.terminate()

    old_files("unregistered-class", write)

    line = "@barrel_p2p.sendable('prices:Price')"
    with start(TODAY) as shop:
        for place in "state", "map":
            error = shop.ask("read", place)
            assert error.startswith("DecodeError") and line in error
        assert shop.ask("read", "parcel") == 7
        shop.ask("handle_reminders")
        deadline = time.monotonic() + PATIENCE
        while not any("is tried again" in each and "prices:Price" in each for each in shop.complaints()):
            assert time.monotonic() < deadline, shop.complaints()
            time.sleep(0.05)
        shop.terminate()

    (tmp_path / "registered").touch()
    with start(TODAY) as shop:
        shop.ask("handle_reminders")
        assert [shop.ask("read", place) for place in ("state", "map", "parcel")] == [100, 200, 7]
        assert shop.ask("reminded") == [300]
