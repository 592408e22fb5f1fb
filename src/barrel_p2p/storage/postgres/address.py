"""The URL of a database. It contains passwords, so no text and no ``repr`` quotes it."""

from __future__ import annotations

import os
import re
from typing import Final
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit

from barrel_p2p.storage.postgres import parameters, system_roots

_HOST: Final = re.compile(r"(?:\[[^\[\]]+\]|[^\[\]:\s]+)(?::([0-9]{1,5}))?")
_ENCODE: Final = "Percent-encode special characters in the password, for example @ as %40, / as %2F and # as %23"


def fault_of(url: object) -> str | None:
    """Say what is wrong with a URL. This doesn't raise, because a traceback may show the arguments."""
    if not isinstance(url, str) or not url.startswith(("postgresql://", "postgres://")):
        return "must have the form postgresql://user:password@host:5432/database"
    try:
        parts = urlsplit(url)
        given = dict(parse_qsl(parts.query, strict_parsing=True))
    except ValueError:
        return f"can't be parsed. {_ENCODE}"
    # The driver would take a part of such a password for a host or a database, and quote it in an error.
    if "#" in url or url.count("@") > min(1, parts.netloc.count("@")):
        return f"is ambiguous. {_ENCODE}"
    hosts = parts.netloc.rpartition("@")[2]
    for host in hosts.split(",") if hosts else ():
        found = _HOST.fullmatch(host)
        if found is None or not 0 < int(found[1] or 5432) < 65536:
            return "has a host that is not a name or an address, or a port that is not from 1 to 65535"
    return parameters.refusal(given, has_host=bool(hosts))


def _as_psql(url: str) -> str | None:
    """Rewrite a URL so that asyncpg reads it as psql does. None: both read it alike.

    For psql, a parameter overrides the rest of the URL, a plus sign isn't a space, and a lone slash names no database.
    """
    parts = urlsplit(url)
    login, _, servers = parts.netloc.rpartition("@")
    user, _, password = map(unquote, login.partition(":"))
    found = [match for match in map(_HOST.fullmatch, servers.split(",")) if match]
    hosts = ",".join(unquote(match[0].removesuffix(f":{match[1]}")) for match in found)
    ports = ",".join(match[1] or os.environ.get("PGPORT", "5432") for match in found)
    outer = {"user": user, "password": password, "host": hosts, "port": ports, "dbname": unquote(parts.path[1:])}
    driver = dict(parse_qsl(parts.query)) | {name: value for name, value in outer.items() if value}
    psql = driver | {name: value for name, value in parse_qsl(parts.query.replace("+", "%2B")) if name in outer}
    database = psql.get("dbname") or os.environ.get("PGDATABASE") or user
    hides_database = parts.path == "/" and (database != user or "service" in psql)  # asyncpg takes the user's name
    if psql == driver and not hides_database:
        return None
    return f"{parts.scheme}://?{urlencode(psql, quote_via=quote)}"


class Address:
    """A URL without a fault. ``str`` gives the hosts and the database.

    Attributes:
        connect_timeout: Seconds, if the URL sets them.
        trusts_system: The authorities of the system prove the server.
        is_foreign: The tables in use are not where psql would make them, and another URL has made them.
    """

    def __init__(self, url: str) -> None:
        self.is_foreign = False
        self._for_psql = _as_psql(url)
        self._read(url)

    @property
    def psql_reads_alike(self) -> bool:
        """Whether asyncpg connects to the same place as psql."""
        return self._for_psql is None

    def follow_psql(self) -> None:
        assert self._for_psql is not None
        self._read(self._for_psql)
        self._for_psql = None

    def _read(self, url: str) -> None:
        parts = urlsplit(url)
        login, at, hosts = parts.netloc.rpartition("@")
        self._before = f"{parts.scheme}://{login}{at}"
        self._hosts = hosts.split(",")
        self._path = parts.path
        given = dict(parse_qsl(parts.query))
        self._query = parameters.for_driver(given)
        if not hosts and "port" in self._query and "," not in self._query["port"]:
            # asyncpg 0.30 wants a port for each host.
            host_count = len(self._query.get("host", "").split(","))
            self._query["port"] = ",".join([self._query["port"]] * host_count)
        self.connect_timeout = parameters.timeout_of(given)
        self.trusts_system = parameters.trusts_system(given)
        self.has_service = "service" in given
        self._shown = f"PostgreSQL at {hosts}{parts.path}" if hosts else "PostgreSQL"
        password = login.partition(":")[2]
        others = [value for name, value in parse_qsl(parts.query) if "password" in name.lower()]
        self._secrets = sorted({password, unquote(password), *others} - {""}, key=len, reverse=True)

    def __str__(self) -> str:
        return self._shown

    def url(self) -> str:
        if self.trusts_system:  # An update of the system may have removed the earlier file.
            self._query["sslrootcert"] = system_roots.first_file()
        return f"{self._before}{','.join(self._hosts)}{self._path}?{urlencode(self._query)}"

    def rotate(self) -> None:
        """Try the next host first. The driver gives up on all hosts if one is silent, or answers with an error."""
        self._hosts.append(self._hosts.pop(0))
        if "," in self._query.get("host", ""):
            for name in self._query.keys() & {"host", "port"}:
                first, *others = self._query[name].split(",")
                self._query[name] = ",".join([*others, first])

    def describe(self, error: BaseException) -> str:
        """Return the first line of an error of the driver, without passwords. Later lines may quote a state."""
        text = str(error)
        for secret in self._secrets:
            text = text.replace(secret, "***")
        return text.partition("\n")[0].rstrip(".") or type(error).__name__
