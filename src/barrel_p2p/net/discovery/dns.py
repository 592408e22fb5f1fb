"""DNS: addresses from the system's resolver, and service records (SRV, RFC 2782) with the ``dns`` extra."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import random
import socket
import threading
from collections.abc import Sequence
from typing import TYPE_CHECKING

from barrel_p2p.errors import ConfigError
from barrel_p2p.support.threads import make_way, start_without_context

if TYPE_CHECKING:
    from dns.asyncresolver import Resolver
    from dns.name import Name

SERVICE = "_barrel-p2p._udp"  # Kubernetes makes such a record for a port named barrel-p2p
# Seconds for one lookup. A resolver waits 5 s for a dead name server, for each name of its search list again
# (resolv.conf(5)), and gives up by itself. So this only ends a lookup that hangs.
RESOLVE_TIMEOUT = 60.0
LOOKUP_SECONDS = 10.0  # for one name of the search list: as long as the system's resolver waits for one server
MAX_RECORDS = 64  # of one answer; to bound the dials that an answer can cause
MAX_LOOKUPS = 64  # host names at the same time, each with a thread


class Unanswered(OSError):
    """The name servers have failed, so a service record may exist or not."""


def is_unanswered(error: OSError | UnicodeError) -> bool:
    """Whether a failed lookup leaves open if the name has records."""
    if isinstance(error, socket.gaierror):
        return error.errno in (socket.EAI_AGAIN, socket.EAI_FAIL)
    return isinstance(error, OSError)


class HostResolver:
    """Resolves host names as the system does (hosts file, then DNS). IPv4 first, as in the Erlang library.

    Each lookup has a thread of its own. The event loop has only a few, so lookups that wait for a dead name server
    would hold up each other, and the program's jobs.

    Example: ``addresses = await HostResolver()("db.shop.example")``
    """

    def __init__(self) -> None:
        self._running: dict[str, asyncio.Future[list[str] | Exception]] = {}

    async def __call__(self, host: str) -> list[str]:
        """Return the IP addresses of a host. Raises OSError, or UnicodeError for a malformed name."""
        while host not in self._running and len(self._running) >= MAX_LOOKUPS:
            await asyncio.wait(self._running.values(), return_when=asyncio.FIRST_COMPLETED)
        if host not in self._running:
            loop = asyncio.get_running_loop()
            try:
                thread = threading.Thread(target=self._ask, args=(host, loop), name="barrel_p2p lookup", daemon=True)
                start_without_context(thread)
            except RuntimeError as error:
                raise OSError(errno.EAGAIN, str(error)) from None
            self._running[host] = loop.create_future()
            make_way(self._running[host].done)
        found = await asyncio.shield(self._running[host])
        if isinstance(found, Exception):
            raise found
        return list(found)

    def _ask(self, host: str, loop: asyncio.AbstractEventLoop) -> None:
        found: list[str] | Exception
        try:
            entries = socket.getaddrinfo(host, None, type=socket.SOCK_DGRAM)
            entries.sort(key=lambda entry: entry[0] != socket.AF_INET)
            found = list(dict.fromkeys(str(entry[4][0]) for entry in entries))
        except Exception as error:
            found = error
        with contextlib.suppress(RuntimeError):  # the event loop was closed meanwhile
            loop.call_soon_threadsafe(lambda: self._running.pop(host).set_result(found))


async def resolve_host(host: str) -> list[str]:
    """Resolve one host name. A caller with many names at a time needs the bound of one ``HostResolver``."""
    return await HostResolver()(host)


class ServiceRecords:
    """Looks up service records.

    Example::

        records = await ServiceRecords().lookup("_barrel-p2p._udp.shop.example")   # [("a.shop.example.", 9100), ...]

    Args:
        resolver: Asks the name servers. Default: those of the system.
        rng: Chooses among records of the same priority.

    Raises:
        ConfigError: The ``dns`` extra is not installed.
    """

    def __init__(self, resolver: Resolver | None = None, rng: random.Random | None = None) -> None:
        try:
            import dns.asyncresolver
        except ImportError:
            raise ConfigError("DNS service records need the dns extra: pip install dnspython") from None
        self._resolver = resolver
        self._make = dns.asyncresolver.Resolver
        self._rng = rng or random.SystemRandom()

    async def lookup(self, name: str) -> Sequence[tuple[str, int]] | str:
        """Return the hosts and ports of a service, the best first, or a text that says why there are none.

        ``name`` is completed by the resolver's search list. Each host ends with a dot, because it is complete already.

        Raises:
            Unanswered: The name servers have failed.
        """
        import dns.exception
        import dns.resolver

        failure: Exception | None = None
        try:
            resolver = self._resolver or self._make()
            for candidate in _candidates(name, resolver):
                try:
                    answer = await resolver.resolve(candidate, "SRV", lifetime=LOOKUP_SECONDS)
                    break
                except (dns.resolver.NXDOMAIN, dns.resolver.NoAnswer):
                    pass
                except dns.resolver.NoNameservers as error:  # the servers fail for this domain, maybe not for the next
                    failure = error
            else:
                if failure is not None:
                    raise failure
                return "does not exist"
        except (dns.exception.DNSException, OSError) as error:
            raise Unanswered(f"can't be looked up ({error})") from None
        records = [
            (record.priority, record.weight, record.target.to_text(), record.port)
            for record in answer
            if record.port and record.target.to_text() != "."  # "." means that the host does not offer the service
        ]
        return [(host, port) for _, _, host, port in in_order(records, self._rng)] or "offers no service"


def _candidates(name: str, resolver: Resolver) -> list[Name]:
    """Return the full names that ``name`` can stand for, in the order of resolv.conf(5).

    The search of dnspython ends at a name with records of other types only, and a wildcard makes such names.
    """
    import dns.name

    given = dns.name.from_text(name, origin=None)
    if given.is_absolute():
        return [given]
    searched = []
    for domain in resolver.search or [resolver.domain]:
        with contextlib.suppress(dns.name.NameTooLong):
            searched.append(given + domain)
    itself = given + dns.name.root
    enough_dots = name.count(".") >= (1 if resolver.ndots is None else resolver.ndots)
    return list(dict.fromkeys([itself, *searched] if enough_dots else [*searched, itself]))


def in_order(records: list[tuple[int, int, str, int]], rng: random.Random) -> list[tuple[int, int, str, int]]:
    """Return the best records (priority, weight, host, port): by priority, then at random by weight (RFC 2782)."""
    ordered: list[tuple[int, int, str, int]] = []
    rest = sorted(records)
    while rest and len(ordered) < MAX_RECORDS:
        same = [record for record in rest if record[0] == rest[0][0]]
        weightless = sum(record[1] == 0 for record in same)  # together they have the chance of the weight 1
        drawn = rng.choices(same, [record[1] or 1 / weightless for record in same])[0]
        ordered.append(drawn)
        rest.remove(drawn)
    return ordered
