"""Service records and contacts, asked of a name server on loopback that answers real DNS messages."""

from __future__ import annotations

import asyncio
import random
import socket
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import dns.asyncresolver
import dns.message
import dns.rrset
import pytest

from barrel_p2p.errors import ConfigError, NotConnected
from barrel_p2p.net.discovery.contacts import Contact, Contacts
from barrel_p2p.net.discovery.dns import MAX_LOOKUPS, MAX_RECORDS, HostResolver, ServiceRecords, in_order
from barrel_p2p.term.types import Atom
from harness.net.discovery import new_discovery


class NameServer(asyncio.DatagramProtocol):
    """Answers from a table of name to SRV records; ``None`` never answers, a missing name does not exist."""

    def __init__(self, table: dict[str, list[str] | None]) -> None:
        self.table = table

    def connection_made(self, transport: asyncio.DatagramTransport) -> None:  # type: ignore[override]
        self.transport = transport

    def datagram_received(self, data: bytes, address: tuple[str, int]) -> None:
        query = dns.message.from_wire(data)
        name = query.question[0].name.to_text(omit_final_dot=True)
        response = dns.message.make_response(query)
        if name not in self.table:
            response.set_rcode(3)  # NXDOMAIN
        elif (records := self.table[name]) is None:
            return
        elif records:
            response.answer.append(dns.rrset.from_text(f"{name}.", 60, "IN", "SRV", *records))
        self.transport.sendto(response.to_wire(), address)


@asynccontextmanager
async def services(table: dict[str, list[str] | None]) -> AsyncIterator[ServiceRecords]:
    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_datagram_endpoint(lambda: NameServer(table), local_addr=("127.0.0.1", 0))
    resolver = dns.asyncresolver.Resolver(configure=False)
    resolver.nameservers = ["127.0.0.1"]
    resolver.port = transport.get_extra_info("sockname")[1]
    try:
        yield ServiceRecords(resolver, random.Random(1))
    finally:
        transport.close()


async def resolve(host: str) -> list[str]:
    table = {"a.shop.test": ["192.0.2.1"], "b.shop.test": ["192.0.2.2"], "all.shop.test": ["192.0.2.1", "::1"]}
    host = host.removesuffix(".")
    if host not in table:
        raise OSError(-2, "Name or service not known")
    return table[host]


async def test_a_service_record_gives_host_and_port_of_a_node() -> None:
    async with services({"_barrel-p2p._udp.a.shop.test": ["1 0 9101 b.shop.test.", "0 0 9100 a.shop.test."]}) as srv:
        discovery = new_discovery(services=srv, listen_port=7, resolve=resolve)
        assert (await discovery.lookup("x@a.shop.test")).addresses == [("192.0.2.1", 9100), ("192.0.2.2", 9101)]
        assert (await discovery.lookup("x@b.shop.test")).addresses == [("192.0.2.2", 7)], (
            "no record: by its host, as before"
        )
        assert (await discovery.lookup("x@192.0.2.9")).addresses == [("192.0.2.9", 7)], (
            "DNS is not asked about an address"
        )


def test_records_are_tried_by_priority_and_drawn_by_weight() -> None:
    records = [(1, 0, "spare", 1), (0, 90, "often", 1), (0, 10, "seldom", 1), (0, 0, "hardly", 1)]
    orders = [[host for _, _, host, _ in in_order(records, random.Random(seed))] for seed in range(400)]
    assert all(order[-1] == "spare" and sorted(order) == ["hardly", "often", "seldom", "spare"] for order in orders)
    firsts = [order[0] for order in orders]
    assert 320 < firsts.count("often") < 390 and 10 < firsts.count("seldom") < 80 and 0 < firsts.count("hardly") < 12


def test_a_long_answer_keeps_its_best_records() -> None:
    records = [(20, 1, f"spare-{number}", 1) for number in range(100)] + [(10, 0, "main", 1)]
    ordered = in_order(records, random.Random(1))
    assert ordered[0][2] == "main" and len(ordered) == MAX_RECORDS


async def test_a_name_without_service_or_server_says_so() -> None:
    table: dict[str, list[str] | None] = {
        "_barrel-p2p._udp.none.test": ["0 0 0 ."],
        "_barrel-p2p._udp.empty.test": [],
    }
    async with services(table) as srv:
        assert await srv.lookup("_barrel-p2p._udp.none.test") == "offers no service"
        assert await srv.lookup("_barrel-p2p._udp.empty.test") == "does not exist"
        assert await srv.lookup("_barrel-p2p._udp.missing.test") == "does not exist"
        with pytest.raises(NotConnected, match=r"_barrel-p2p\._udp\.missing\.test does not exist"):
            await new_discovery(services=srv, resolve=resolve).lookup("x@missing.test")


async def test_a_name_server_that_is_silent_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("barrel_p2p.net.discovery.dns.LOOKUP_SECONDS", 0.2)

    async with services({"_barrel-p2p._udp.a.shop.test": None}) as srv:
        discovery = new_discovery(services=srv, listen_port=7, resolve=resolve)
        answers = [answer async for answer in discovery.ask("x@a.shop.test")]
        assert "can't be looked up" in answers[1].text
        assert answers[2].addresses == (("192.0.2.1", 7), ("192.0.2.1", 4433))


async def test_slow_lookups_are_shared_and_bounded_and_take_no_thread_of_the_event_loop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    loop, answer = asyncio.get_running_loop(), threading.Event()
    asked: asyncio.Queue[str] = asyncio.Queue()
    real = socket.getaddrinfo

    def slow(host: str, port: None, **options: int) -> object:
        loop.call_soon_threadsafe(asked.put_nowait, host)
        answer.wait()
        return real("127.0.0.1", port, **options)

    monkeypatch.setattr(socket, "getaddrinfo", slow)
    resolver = HostResolver()
    hosts = [f"shop-{number}.shop.test" for number in range(MAX_LOOKUPS + 3)]
    impatient, *others = [asyncio.create_task(resolver(host)) for host in [hosts[0], *hosts]]
    try:
        assert {await asked.get() for _ in range(MAX_LOOKUPS)} == set(hosts[:MAX_LOOKUPS])
        await asyncio.to_thread(int)
        assert asked.empty()
        impatient.cancel()
    finally:
        answer.set()
    assert await asyncio.gather(*others) == [["127.0.0.1"]] * len(hosts)
    assert asked.qsize() == 3


async def test_contacts_are_names_addresses_behind_a_name_and_service_records(monkeypatch: pytest.MonkeyPatch) -> None:
    async with services({"_barrel-p2p._udp.shop.test": ["0 0 9100 a.shop.test."]}) as srv:
        entries = [
            "seed@10.0.0.1",
            "dns:shop@all.shop.test",
            "srv:shop@_barrel-p2p._udp.shop.test",
        ]
        monkeypatch.setattr("barrel_p2p.net.discovery.contacts.ServiceRecords", lambda: srv)
        monkeypatch.setattr("barrel_p2p.net.discovery.contacts.resolve_host", resolve)
        contacts = Contacts(entries)
        assert await contacts.find() == [
            Contact(Atom("seed@10.0.0.1")),
            Contact(Atom("shop@192.0.2.1")),
            Contact(Atom("shop@a.shop.test"), ("a.shop.test.", 9100)),
        ]


async def test_contacts_that_do_not_resolve_are_logged_and_asked_for_again(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    known: list[str] = []

    async def later(host: str) -> list[str]:
        if not known:
            raise OSError(-2, "Name or service not known")
        return known

    monkeypatch.setattr("barrel_p2p.net.discovery.contacts.resolve_host", later)
    contacts = Contacts(["dns:shop@all.shop.test"])
    assert await contacts.find() == []
    assert "all.shop.test: it does not resolve" in caplog.text
    known.append("192.0.2.1")
    assert await contacts.find() == [Contact(Atom("shop@192.0.2.1"))]


async def test_a_missing_service_record_is_not_called_a_missing_host(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with services({}) as srv:
        monkeypatch.setattr("barrel_p2p.net.discovery.contacts.ServiceRecords", lambda: srv)
        assert await Contacts(["srv:shop@all.shop.test"]).find() == []
    assert "all.shop.test: its service record (SRV) does not exist" in caplog.text


async def test_a_service_record_is_unanswered_until_its_name_server_replies(monkeypatch: pytest.MonkeyPatch) -> None:
    table: dict[str, list[str] | None] = {"all.shop.test": None}
    async with services(table) as srv:
        monkeypatch.setattr("barrel_p2p.net.discovery.contacts.ServiceRecords", lambda: srv)
        contacts = Contacts(["srv:shop@all.shop.test"])
        with monkeypatch.context() as impatient:
            impatient.setattr("barrel_p2p.net.discovery.dns.LOOKUP_SECONDS", 0.01)
            await contacts.find()
        assert contacts.unanswered == ("srv:shop@all.shop.test",)
        table.clear()
        await contacts.find()
        assert not contacts.unanswered


@pytest.mark.parametrize("entry", ["nonsense", "dns:shop", "srv:@x", "dns:a b@c", "", 7])
def test_a_bad_contact_is_refused(entry: str) -> None:
    with pytest.raises(ConfigError, match="contact_nodes"):
        Contacts([entry])


async def test_the_users_own_function_is_asked_after_the_table() -> None:
    async def ask(name: str) -> list[tuple[str, int]] | None:
        return [("192.0.2.5", 5)] if name == "x@a.shop.test" else None

    discovery = new_discovery(peers={"y@a.shop.test": ("192.0.2.6", 6)}, discover=ask, listen_port=7, resolve=resolve)
    assert (await discovery.lookup("x@a.shop.test")).addresses == [("192.0.2.5", 5)]
    assert (await discovery.lookup("y@a.shop.test")).addresses == [("192.0.2.6", 6)]
    assert (await discovery.lookup("z@a.shop.test")).addresses == [("192.0.2.1", 7)]
    plain = new_discovery(discover=lambda name: [("b.shop.test", 5)], resolve=resolve)
    assert (await plain.lookup("x@a.shop.test")).addresses == [("192.0.2.2", 5)]


def test_a_function_that_fails_hangs_or_answers_nonsense_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    async def hangs(name: str) -> None:
        await asyncio.get_running_loop().create_future()

    def fails(name: str) -> None:
        raise KeyError(name)

    monkeypatch.setattr("barrel_p2p.net.discovery.lookup.BACKEND_TIMEOUT", 0.05)
    for backend, text in (
        (hangs, "gave no answer"),
        (fails, "KeyError"),
        (lambda name: ["10.0.0.1"], "must be a pair"),
    ):
        with pytest.raises(NotConnected, match=f"the discover function.*{text}"):
            asyncio.run(new_discovery(discover=backend, resolve=resolve).lookup("x@nowhere.test"))
