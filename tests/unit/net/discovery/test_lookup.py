"""Finding nodes: the order of the places, the Erlang library's files, and the error of a failed search."""

from __future__ import annotations

import asyncio
import logging
import subprocess
import sys
from pathlib import Path

import pytest

from barrel_p2p.errors import ConfigError, NotConnected
from barrel_p2p.net.discovery.dns import resolve_host
from barrel_p2p.net.discovery.endpoint_files import parse_endpoint
from barrel_p2p.net.discovery.lookup import Discovery
from barrel_p2p.options import Address
from harness.net.discovery import new_discovery

BOB = "bob@host.example"


async def nowhere(host: str) -> list[str]:
    raise OSError(-2, "Name or service not known")


async def two_addresses(host: str) -> list[str]:
    return ["192.0.2.1", "2001:db8::1"]


def find(discovery: Discovery, name: str = BOB) -> list[Address]:
    return asyncio.run(discovery.lookup(name)).addresses


def test_the_static_table_wins(tmp_path: Path) -> None:
    (tmp_path / f"{BOB}.endpoint").write_text('{"192.0.2.9",9}.\n')
    discovery = new_discovery(peers={BOB: ("192.0.2.7", 7)}, directory=tmp_path, resolve=nowhere)
    assert find(discovery) == [("192.0.2.7", 7)]


def test_then_the_file(tmp_path: Path) -> None:
    (tmp_path / f"{BOB}.endpoint").write_text('{"192.0.2.9",9}.\n')
    assert find(new_discovery(directory=tmp_path, resolve=two_addresses)) == [("192.0.2.9", 9)]


def test_then_the_host_with_our_own_port() -> None:
    discovery = new_discovery(resolve=two_addresses)
    assert find(discovery) == [("192.0.2.1", 4433), ("2001:db8::1", 4433)]
    discovery = new_discovery(listen_port=9100, resolve=two_addresses)
    assert find(discovery, "bob@192.0.2.5") == [("192.0.2.5", 9100)]


def test_a_guess_is_called_one(tmp_path: Path) -> None:
    discovery = new_discovery(peers={"bob@192.0.2.7": ("192.0.2.7", 7)}, directory=tmp_path)
    (tmp_path / "alice@127.0.0.1.endpoint").write_text('{"127.0.0.1",9}.\n')

    def doubt(name: str) -> str | None:
        found = asyncio.run(discovery.lookup(name))
        return found.doubt and found.doubt()

    assert doubt("bob@192.0.2.7") is doubt("alice@127.0.0.1") is None
    tried = f"the static table does not list it; {tmp_path}/alcie@127.0.0.1.endpoint does not exist"
    advice = "Did you mean alice@127.0.0.1? The usual port was tried as well"
    assert doubt("alcie@127.0.0.1") == f"alcie@127.0.0.1 was not found ({tried}). {advice}"
    assert "Did you mean bob@192.0.2.7?" in str(doubt("bob@127.0.0.1"))
    assert "Check its name, and that it runs" in str(doubt("carol@127.0.0.1"))


def test_a_guess_lists_no_places_if_none_was_asked() -> None:
    found = asyncio.run(new_discovery().lookup("carol@127.0.0.1"))
    assert found.doubt is not None and found.doubt().startswith("carol@127.0.0.1 was not found. Check its name")


def test_host_names_in_table_and_file_are_resolved(tmp_path: Path) -> None:
    discovery = new_discovery(peers={BOB: ("bobs.example", 7)}, resolve=two_addresses)
    assert find(discovery) == [("192.0.2.1", 7), ("2001:db8::1", 7)]


def test_a_failed_search_says_what_every_place_said(tmp_path: Path) -> None:
    (tmp_path / f"{BOB}.endpoint").write_text("{oops}.")
    with pytest.raises(NotConnected) as caught:
        find(new_discovery(directory=tmp_path, resolve=nowhere))
    assert caught.value.reason == "unknown_address"
    message = str(caught.value)
    assert "the static table does not list it" in message and "does not hold" in message
    assert "host.example does not resolve" in message


def test_a_resolver_that_hangs_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    async def for_ever(host: str) -> list[str]:
        await asyncio.get_running_loop().create_future()
        return []

    monkeypatch.setattr("barrel_p2p.net.discovery.lookup.RESOLVE_TIMEOUT", 0.01)
    with pytest.raises(NotConnected, match="does not resolve"):
        find(new_discovery(resolve=for_ever))


def test_the_systems_resolver_knows_localhost() -> None:
    assert "127.0.0.1" in asyncio.run(resolve_host("localhost"))


def test_publishing_writes_the_erlang_librarys_format(tmp_path: Path) -> None:
    discovery = new_discovery(directory=tmp_path)
    discovery.publish("alice@127.0.0.1", ("127.0.0.1", 17001))
    path = tmp_path / "alice@127.0.0.1.endpoint"
    assert path.read_bytes() == b'{"127.0.0.1",17001}.\n'
    assert find(discovery, "alice@127.0.0.1") == [("127.0.0.1", 17001)]
    discovery.unpublish("alice@127.0.0.1", ("127.0.0.1", 9999))
    assert path.exists(), "the file of a successor on another port stays"
    discovery.unpublish("alice@127.0.0.1", ("127.0.0.1", 17001))
    discovery.unpublish("alice@127.0.0.1", ("127.0.0.1", 17001))
    assert not path.exists()


def test_a_name_is_published_by_one_living_node(tmp_path: Path) -> None:
    first, second = new_discovery(directory=tmp_path), new_discovery(directory=tmp_path)
    first.publish("alice@127.0.0.1", ("127.0.0.1", 17001))
    with pytest.raises(ConfigError, match=r"another node called alice@127.0.0.1 is running on port 17001"):
        second.publish("alice@127.0.0.1", ("127.0.0.1", 17002))
    assert find(second, "alice@127.0.0.1") == [("127.0.0.1", 17001)], "the first can still be found"
    first.unpublish("alice@127.0.0.1", ("127.0.0.1", 17001))
    second.publish("alice@127.0.0.1", ("127.0.0.1", 17002))
    assert find(first, "alice@127.0.0.1") == [("127.0.0.1", 17002)]


@pytest.mark.slow
def test_the_file_of_a_killed_node_is_replaced(tmp_path: Path) -> None:
    code = (
        "import sys, os; from barrel_p2p.net.discovery.lookup import Discovery\n"
        "from barrel_p2p.options import Options\n"
        "Discovery(Options(), sys.argv[1]).publish('alice@127.0.0.1', ('127.0.0.1', 17001))\n"
        "os.kill(os.getpid(), 9)"
    )
    subprocess.run([sys.executable, "-c", code, str(tmp_path)], check=False)
    discovery = new_discovery(directory=tmp_path)
    assert find(discovery, "alice@127.0.0.1") == [("127.0.0.1", 17001)]
    discovery.publish("alice@127.0.0.1", ("127.0.0.1", 17002))
    assert find(discovery, "alice@127.0.0.1") == [("127.0.0.1", 17002)]


def test_garbage_is_logged_and_skipped(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / f"{BOB}.endpoint").write_bytes(b"\xff" * 100_000)
    with caplog.at_level(logging.WARNING):
        assert find(new_discovery(directory=tmp_path, resolve=two_addresses))[0] == ("192.0.2.1", 4433)
    assert "endpoint" in caplog.text


@pytest.mark.parametrize(
    ("data", "entry"),
    [
        (b'{"127.0.0.1",17001}.', ("127.0.0.1", 17001)),
        (b'\n { "bobs.example" , 1 } . \n', ("bobs.example", 1)),
        (b'{<<"10.0.0.1">>,80}.', ("10.0.0.1", 80)),
        (b"{{10,0,0,1},80}.", ("10.0.0.1", 80)),
        (b"{{0,0,0,0,0,0,0,1},80}.", ("::1", 80)),
        (b"{{256,0,0,1},80}.", None),
        (b"{{1,2,3},80}.", None),
        (b'{"h",0}.', None),
        (b'{"h",65536}.', None),
        (b'{"h",1}', None),
        (b'{"",1}.', None),
        (b'{"a\nb",1}.', None),
        (b'{"h",1}. {"i",2}.', None),
        (b"", None),
    ],
)
def test_endpoint_files(data: bytes, entry: Address | None) -> None:
    assert parse_endpoint(data) == entry


@pytest.mark.parametrize("entry", ["10.0.0.1:9", ("10.0.0.1",), ("", 1), ("h", 0), ("h", 65536), ("h", "1"), None])
def test_a_bad_static_entry_is_refused(entry: object) -> None:
    with pytest.raises(ConfigError, match=BOB):
        new_discovery(peers={BOB: entry})


def test_a_directory_that_cant_be_made_is_named(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    discovery = new_discovery(directory=tmp_path / "file" / "discovery")
    with pytest.raises(ConfigError, match="file/discovery: Not a directory; choose another discovery_dir"):
        discovery.publish(BOB, ("127.0.0.1", 9))
