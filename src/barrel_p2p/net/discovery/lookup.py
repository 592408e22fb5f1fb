"""Finds the addresses of a node by its name, without a daemon.

Each dial asks these places in order, until one of them knows the name:

1. The static table, such as ``{"bob@10.0.0.2": ("10.0.0.2", 9100)}``.
2. The user's function ``backend``, which may ask a service catalogue.
3. The shared directory of endpoint files (``endpoint_files.py``).
4. The DNS service records of the host after the ``@``, if they are switched on (``dns.py``). They contain the port.
5. The host after the ``@`` itself, with the port on which this node listens, and with 4433. That is only a guess, which
   ``locator.py`` replaces by the address that the node has stated.

The Erlang library has the places 1, 3 and 5. An outdated answer costs one failed dial. A host with several addresses
yields several candidates, in the resolver's order.
"""

from __future__ import annotations

import asyncio
import contextlib
import difflib
import functools
import inspect
import ipaddress
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

from msgspec import Struct

from barrel_p2p.disk.best_effort import BestEffortIo
from barrel_p2p.disk.files import AccessDenied
from barrel_p2p.errors import ConfigError, NotConnected
from barrel_p2p.net.discovery.dns import RESOLVE_TIMEOUT, SERVICE, ServiceRecords, Unanswered, resolve_host
from barrel_p2p.net.discovery.endpoint_files import EndpointFiles
from barrel_p2p.options import DISCOVERY_DIR, Address, Backend, Options
from barrel_p2p.term.node_name import host_of, validate_node_name
from barrel_p2p.term.types import Atom

Resolver = Callable[[str], Awaitable[list[str]]]

DEFAULT_PORT = 4433  # the Erlang library's
BACKEND_TIMEOUT = 5.0  # seconds for the user's function
# Seconds for each further address of a host, once an earlier address has refused. They allow for one lost packet, and
# the refusal still reaches a call within its default timeout.
FURTHER_ADDRESS_S = 2.0
MAX_ADDRESSES = 64  # of one answer; to bound the dials that an answer can cause

STATIC_TABLE, FUNCTION, NAME = "the static table", "the discover function", "its name"  # places, for people

_log = logging.getLogger("barrel_p2p.discovery")


class Answer(Struct, frozen=True):
    """The answer of one place about a node. ``text`` is for people. ``addresses`` is empty if the place knows none."""

    place: str
    text: str
    addresses: tuple[Address, ...] = ()


class Source(Enum):
    """Where the addresses of a node come from."""

    GIVEN = auto()  # to ``connect``, or by epmd
    PEERS = auto()
    BACKEND = auto()
    RECORD = auto()  # an endpoint file or a service record
    STATED = auto()  # by the node itself, now or earlier
    GUESS = auto()

    @property
    def is_setting(self) -> bool:
        """Whether an operator can correct the address. Only then is it a fault if another node answers there."""
        return self not in (Source.STATED, Source.GUESS)


class Found(NamedTuple):
    """The addresses of a node, the best first. There is at least one.

    Attributes:
        fallbacks: Each is dialled too, once the addresses before it have failed or used their head start.
        doubt: Returns the beginning of the error if no address answers.
    """

    addresses: list[Address]
    source: Source = Source.GIVEN
    fallbacks: Sequence[Address] = ()
    doubt: Callable[[], str] | None = None


class Discovery:
    """Looks up nodes, and publishes the address of this node.

    Example::

        discovery = Discovery(Options(peers={"bob@10.0.0.2": ("10.0.0.2", 9100)}), "data/discovery")
        found = await discovery.lookup("bob@10.0.0.2")

    Args:
        options: Has the static table (``peers``), the user's function (``discover``) and ``dns_srv``.
        directory: The directory of endpoint files. None switches them off.
        own_name: The name of this node, which no error suggests.
        port_of: Returns the port of a node of which only the host is known, or 0. Default: ``listen_port``.
        resolve: Resolves host names. Default: the system's resolver.

    Raises:
        ConfigError: The directory or an entry of the static table is invalid.
    """

    def __init__(
        self,
        options: Options,
        directory: Path | str | None,
        *,
        own_name: str | None = None,
        port_of: Callable[[str], int] | None = None,
        resolve: Resolver = resolve_host,
    ) -> None:
        self._port_of = port_of or (lambda _: options.listen_port)
        self._own_name = own_name
        self._options = options
        self._backend = options.discover
        self._files = EndpointFiles(Path(directory)) if directory is not None else None
        self._io = BestEffortIo()
        self._published_names: list[str] = []  # as of the last lookup that has found no file
        self._services = ServiceRecords() if options.dns_srv else None
        self._resolve = resolve
        self._static = {Atom(name): checked_address(name, entry) for name, entry in options.peers.items()}

    async def lookup(self, name: str) -> Found:
        """Find the addresses of a node.

        Raises:
            ConfigError: ``name`` is not a node name.
            NotConnected: No place knows the node. The message has the answer of each place.
        """
        tried: list[str] = []
        async with contextlib.aclosing(self.ask(name)) as answers:  # else the event loop starts a task to close it
            async for answer in answers:
                if answer.addresses:
                    return self._found(name, answer, tried)
                tried.append(f"{answer.place} {answer.text}")
        raise NotConnected(f"nobody knows where {name} listens: {'; '.join(tried)}", "unknown_address")

    async def ask(self, name: str) -> AsyncGenerator[Answer, None]:
        """Yield the answer of each place about a node. ``lookup`` uses the first answer with addresses.

        Raises:
            ConfigError: ``name`` is not a node name.
        """
        node = validate_node_name(name)
        host = host_of(node)
        listed = self._static.get(node)
        yield await self._answer(STATIC_TABLE, "does not list it" if listed is None else [listed])
        if self._backend is not None:
            yield await self._answer(FUNCTION, await _of_backend(self._backend, node))
        if self._files is not None and (path := self._files.path(node)) is not None:
            entry = await self._read(self._files, path)
            yield await self._answer(str(path), entry if isinstance(entry, str) else [entry])
        if self._services is not None and not is_ip(host):
            yield await self._answer(f"the DNS record {SERVICE}.{host}", await _of_services(self._services, node))
        ports = dict.fromkeys([self._port_of(node) or DEFAULT_PORT, DEFAULT_PORT])
        yield await self._answer(NAME, [(host, port) for port in ports])

    async def _read(self, files: EndpointFiles, path: Path) -> Address | str:
        if not self._io.hangs and await self._io.in_time(reading := self._io.start(self._read_entry, files, path)):
            return reading.result()
        return "can't be read, because its disk hangs"

    def _read_entry(self, files: EndpointFiles, path: Path) -> Address | str:
        entry = files.read(path)
        if isinstance(entry, str):
            with contextlib.suppress(OSError):
                self._published_names = files.names()
        return entry

    def _found(self, name: str, answer: Answer, tried: list[str]) -> Found:
        if answer.place != NAME:
            sources = {STATIC_TABLE: Source.PEERS, FUNCTION: Source.BACKEND}
            return Found(list(answer.addresses), sources.get(answer.place, Source.RECORD))
        _, first_port = answer.addresses[0]
        first = [address for address in answer.addresses if address[1] == first_port]
        others = [address for address in answer.addresses if address[1] != first_port]
        return Found(first, Source.GUESS, others, functools.partial(self._doubt, name, tried))

    async def _answer(self, place: str, entries: Sequence[Address] | str) -> Answer:
        """Resolve the entries of a place. A text says why it has none."""
        if isinstance(entries, str):
            return Answer(place, entries)
        found: dict[Address, None] = {}
        for (_, port), addresses in zip(entries, await self._all_resolved(entries[:MAX_ADDRESSES]), strict=False):
            found |= {(address, port): None for address in addresses}
        text = f"says {', '.join(f'{host}:{port}' for host, port in entries[:3])}"
        if not found:
            text += f", but the DNS name {entries[0][0]} does not resolve"
        return Answer(place, text, tuple(found)[:MAX_ADDRESSES])

    async def _all_resolved(self, entries: Sequence[Address]) -> list[list[str]]:
        """Resolve the hosts at the same time, because each can take seconds."""
        if len({host for host, _ in entries}) == 1:  # the usual case needs no task
            return [await resolved(entries[0][0], self._resolve)] * len(entries)
        return await asyncio.gather(*(resolved(host, self._resolve) for host, _ in entries))

    def _doubt(self, name: str, tried: list[str]) -> str:
        names = [*self._static, *self._published_names]
        known = {each.partition("@")[0]: each for each in names if each not in (name, self._own_name)}
        alike = difflib.get_close_matches(name.partition("@")[0], known, n=1)
        advice = f"Did you mean {known[alike[0]]}?" if alike else "Check its name, and that it runs."
        asked = tried if self._static else tried[1:]
        places = f" ({'; '.join(asked)})" if asked else ""
        return f"{name} was not found{places}. {advice} The usual port was tried as well"

    def publish(self, name: str, address: Address) -> None:
        """Write the endpoint file of this node, with the address on which it listens.

        A node that listens on all addresses of its host is found by the host in its name.

        Raises:
            ConfigError: The file can't be written, or another node with this name is running.
        """
        if self._files is None:
            return
        try:
            self._files.publish(*_published(name, address))
        except AccessDenied as error:
            if self._needs_file():
                raise
            level = logging.INFO if self._options.listen_port else logging.WARNING
            _log.log(level, "%s doesn't publish its port %d to the nodes of this machine: %s", name, address[1], error)

    def _needs_file(self) -> bool:
        """A node with a ``data_dir`` doesn't depend on its working directory, which may be read-only."""
        options = self._options
        if options.slots is not None and not options.listen_port:  # workers have no other way to find each other
            return True
        return options.data_dir is None or options.discovery_dir != DISCOVERY_DIR.absolute()

    def unpublish(self, name: str, address: Address) -> None:
        """Remove this node's endpoint file, unless a successor has written its own address there meanwhile."""
        if self._files is not None:
            self._files.unpublish(*_published(name, address))

    # --- the places: each returns hosts and ports, or a text that says why it has none --------------------------------


async def _of_backend(backend: Backend, node: Atom) -> Sequence[Address] | str:
    try:
        found = backend(node)
        if inspect.isawaitable(found):
            async with asyncio.timeout(BACKEND_TIMEOUT):
                found = await found
        return [checked_address(node, entry) for entry in found or ()] or "does not know it"
    except TimeoutError:
        return f"gave no answer within {BACKEND_TIMEOUT:g} s"
    except Exception as error:  # a fault in the user's code must not crash the dial
        _log.warning("the discover function failed for %s", node, exc_info=error)
        return f"failed: {error!r}"


async def _of_services(services: ServiceRecords, node: Atom) -> Sequence[Address] | str:
    try:
        async with asyncio.timeout(RESOLVE_TIMEOUT):
            found = await services.lookup(f"{SERVICE}.{host_of(node)}")
    except TimeoutError:
        return f"gave no answer within {RESOLVE_TIMEOUT:g} s"
    except Unanswered as error:
        return str(error)
    return found if isinstance(found, str) else list(found) or "does not exist"


def _published(name: str, address: Address) -> tuple[Atom, Address]:
    node = validate_node_name(name)
    host, port = address
    return node, (host_of(node) if host in ("0.0.0.0", "::") else host, port)


async def resolved(host: str, resolve: Resolver) -> list[str]:
    """Return the IP addresses of a host, or none if the host does not resolve in time."""
    with contextlib.suppress(ValueError):
        return [str(ipaddress.ip_address(host))]
    try:
        async with asyncio.timeout(RESOLVE_TIMEOUT):
            return await resolve(host)
    except (OSError, UnicodeError):  # TimeoutError is an OSError
        return []


async def addresses_of(host: str, port: int, resolve: Resolver) -> list[Address]:
    """Return the IP addresses of a host, each with ``port``. Raises NotConnected if there are none."""
    found = await resolved(host, resolve)
    if not found:
        raise NotConnected(f"the DNS name {host} does not resolve", "unknown_address")
    return [(address, port) for address in found[:MAX_ADDRESSES]]


def is_ip(host: str) -> bool:
    with contextlib.suppress(ValueError):
        ipaddress.ip_address(host)
        return True
    return False


def is_loopback(host: str) -> bool:
    return is_ip(host) and ipaddress.ip_address(host).is_loopback


def checked_address(name: str, entry: object) -> Address:
    """Return ``entry`` if it is a host and a port. Raises ConfigError otherwise."""
    match entry:
        case (str(host), int(port)) if host and 0 < port < 65536:
            return host, port
    raise ConfigError(f"the address of {name} must be a pair such as ('10.0.0.2', 9100), not {entry!r:.60}")
