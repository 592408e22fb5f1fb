"""epmd, Erlang's port mapper: asks where a node listens, and registers this node (erl_dist_protocol, "EPMD").

Each host has one epmd, on port 4369 or ``ERL_EPMD_PORT``. A node is registered while its connection to the epmd of its
own host is open. If epmd stops, the node's connections stay, but new nodes can't find it. The node registers again once
epmd is back. It keeps its old creation, because connections and pids contain it.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import shutil
from itertools import count

from barrel_p2p.errors import ConfigError, NotConnected
from barrel_p2p.net.discovery.dns import resolve_host
from barrel_p2p.net.discovery.lookup import FURTHER_ADDRESS_S, Resolver, addresses_of
from barrel_p2p.net.tcp_dial import dial_tcp
from barrel_p2p.options import Address
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.platform.forks import keep_from_children
from barrel_p2p.support.platform.sockets import SEND_FLAGS, error_text
from barrel_p2p.support.shown import printable
from barrel_p2p.support.tasks import cancel_and_wait, start_task
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.epmd")

DEFAULT_PORT = 4369
OWN_HOST = "127.0.0.1"  # a node registers with the epmd of its own host, as in OTP
UNASKED = 0  # the port of an address whose epmd was not asked yet
RETRY = Backoff(0.25, 5.0)  # before another registration; brief
CLOSE_SECONDS = 2.0  # for epmd to free a name; it is on this host
START_SECONDS = 5.0  # until an epmd that we started must answer; for slow machines
MAX_ANSWER = 64 << 10  # bytes; the list of names is the longest answer

_ALIVE2_REQ = b"x"
_PORT_PLEASE2_REQ = b"z"
_NAMES_REQ = b"n"
_ALIVE2_RESP, _ALIVE2_X_RESP, _PORT2_RESP = ord("y"), ord("v"), ord("w")
_TCP_IPV4 = 0
_VERSION = 6  # of the distribution, highest and lowest (the same since OTP 25)
_NORMAL, _HIDDEN = 77, 72


class Epmd:
    """Asks the epmd of any host.

    Args:
        port: The TCP port of epmd. None: ``ERL_EPMD_PORT`` from the environment, or 4369.
        timeout: Seconds for each question.
        resolve: Resolves host names. Default: the system's resolver.
    """

    def __init__(self, port: int | None = None, *, timeout: float = 7.0, resolve: Resolver = resolve_host) -> None:
        self.port = port or _port_of_environment()
        self.timeout = timeout
        self._resolve = resolve

    async def lookup(self, alive: str, host: str) -> list[Address]:
        """Return the first address of ``host`` whose epmd knows ``alive``, and then the further addresses.

        Those have the port ``UNASKED``, because their epmd may be slow to fail. Look them up when they are needed.

        Raises:
            NotConnected: The host does not resolve, no epmd answers there, or no epmd knows the node.
        """
        addresses = await self.resolve(host, UNASKED)
        failures = []
        answered: list[str] = []
        for index, (address, _) in enumerate(addresses):
            try:
                async with asyncio.timeout(FURTHER_ADDRESS_S if answered else None):
                    port = await self._port_please(alive, address)
            except (OSError, NotConnected) as error:
                failures.append(f"no epmd answers at {address}:{self.port} ({_why(error)})")
                continue
            if port is not None:
                return [(address, port), *addresses[index + 1 :]]
            answered.append(address)
        if answered:
            text = f"epmd at {answered[0]}:{self.port} does not know {alive}: no such node runs on {host}"
            raise NotConnected(text, "unknown_address")
        raise NotConnected(f"{alive}@{host}: {'; '.join(failures)}", "no_answer")

    async def names(self, host: str) -> dict[str, int]:
        """Return the nodes that the epmd of a host knows, with their ports.

        Raises:
            NotConnected: The host does not resolve, or no epmd answers there.
        """
        address = (await self.resolve(host, self.port))[0][0]
        try:
            answer = await self._ask(address, _NAMES_REQ)
        except OSError as error:
            raise NotConnected(f"no epmd answers at {address}:{self.port} ({_why(error)})", "no_answer") from error
        found = {}
        for line in answer[4:].decode("utf-8", "replace").splitlines():
            words = line.split()  # name NAME at port PORT
            if len(words) == 5 and words[0] == "name" and words[4].isdecimal() and len(words[4]) <= 5:
                found[printable(words[1])] = int(words[4])
        return found

    async def resolve(self, host: str, port: int) -> list[Address]:
        """Return the addresses of a host, each with ``port``. Raises NotConnected if there are none."""
        return await addresses_of(host, port, self._resolve)

    async def _port_please(self, alive: str, address: str) -> int | None:
        answer = await self._ask(address, _PORT_PLEASE2_REQ + alive.encode("utf-8"))
        if len(answer) >= 2 and answer[0] == _PORT2_RESP and answer[1] != 0:
            return None
        if len(answer) < 4 or answer[0] != _PORT2_RESP:
            raise NotConnected(f"no epmd, but another program answers: {answer[:20]!r}")
        return int.from_bytes(answer[2:4], "big")

    async def _ask(self, address: str, request: bytes) -> bytes:
        async with asyncio.timeout(self.timeout):
            reader, writer = await _send_request(address, self.port, request)
            try:
                answer = bytearray()
                while len(answer) < MAX_ANSWER and (more := await reader.read(4096)):
                    answer += more
                return bytes(answer)
            finally:
                writer.close()


class Registration:
    """Keeps this node registered with the epmd of its host.

    Args:
        epmd: Knows the port of epmd.
        name: Our node name.
        port: The TCP port that the node listens on.
        hidden: Register as a hidden node.
        start: Start an epmd if none answers.
    """

    def __init__(self, epmd: Epmd, name: Atom, port: int, *, hidden: bool, start: bool) -> None:
        self._epmd = epmd
        self._where = f"{OWN_HOST}:{epmd.port}"
        self._alive = name.partition("@")[0]
        self._port = port
        self._type = _HIDDEN if hidden else _NORMAL
        self._start = start
        self._writer: asyncio.StreamWriter | None = None
        self._keeper: asyncio.Task[None] | None = None

    async def open(self) -> int:
        """Register, and return the creation that epmd assigned.

        Raises:
            NotConnected: No epmd answers. The message says what to do.
            ConfigError: Another node of this host has the name.
        """
        try:
            reader, creation = await self._register()
        except OSError as error:
            if not self._start:
                raise NotConnected(
                    f"no epmd answers at {self._where} ({_why(error)}): start one with `epmd -daemon`, or pass "
                    "start_epmd=True. ERL_EPMD_PORT and epmd_port= set another port",
                    "no_epmd",
                ) from error
            reader, creation = await self._start_and_register()
        self._keeper = start_task(self._keep(reader))
        return creation

    async def close(self) -> None:
        """End the registration. Idempotent."""
        keeper, self._keeper = self._keeper, None
        await cancel_and_wait(keeper)
        try:
            if self._writer is not None:
                # epmd closes its side when it has freed the name. A node that restarts sooner would be refused.
                with contextlib.suppress(OSError):  # also the timeout
                    async with asyncio.timeout(CLOSE_SECONDS):
                        self._writer.write_eof()
                        while await self._reader.read(4096):
                            pass
        finally:
            self._drop()

    async def _register(self) -> tuple[asyncio.StreamReader, int]:
        async with asyncio.timeout(self._epmd.timeout):
            reader, writer = await _send_request(OWN_HOST, self._epmd.port, self._request())
            try:
                head = await reader.readexactly(2)
                if head[0] not in (_ALIVE2_RESP, _ALIVE2_X_RESP):
                    raise NotConnected(f"no epmd, but another program answers at {self._where}: {head!r}", "no_epmd")
                if head[1] != 0:
                    raise ConfigError(
                        f"epmd on this machine already knows a node {self._alive}; choose another name, "
                        "or stop that node"
                    )
                creation = int.from_bytes(await reader.readexactly(4 if head[0] == _ALIVE2_X_RESP else 2), "big")
            except asyncio.IncompleteReadError:
                writer.close()
                raise ConnectionResetError("it closed the connection without an answer") from None
            except BaseException:
                writer.close()
                raise
        self._reader, self._writer = reader, writer
        keep_from_children(self)
        return reader, creation

    def descriptors(self) -> list[int]:
        return [] if self._writer is None else [self._writer.get_extra_info("socket").fileno()]

    def _request(self) -> bytes:
        alive = self._alive.encode("utf-8")
        numbers = (self._port, 2), (self._type, 1), (_TCP_IPV4, 1), (_VERSION, 2), (_VERSION, 2), (len(alive), 2)
        return _ALIVE2_REQ + b"".join(n.to_bytes(size, "big") for n, size in numbers) + alive + bytes(2)

    async def _start_and_register(self) -> tuple[asyncio.StreamReader, int]:
        program = shutil.which("epmd")
        if program is None:
            raise NotConnected("no epmd answers, and the program epmd is not installed: install erlang-base", "no_epmd")
        log.info("starting %s on port %d", program, self._epmd.port)
        process = await asyncio.create_subprocess_exec(program, "-daemon", "-port", str(self._epmd.port))
        await process.wait()
        deadline = asyncio.get_running_loop().time() + START_SECONDS
        while True:
            try:
                return await self._register()
            except OSError as error:
                if asyncio.get_running_loop().time() > deadline:
                    raise NotConnected(f"{program} was started but does not answer: {error}", "no_epmd") from error
                await asyncio.sleep(0.02)  # epmd does not report when it is ready

    async def _keep(self, reader: asyncio.StreamReader) -> None:
        """Register again whenever the registration ends, until ``close``."""
        while True:
            with contextlib.suppress(OSError):
                while await reader.read(4096):
                    pass
            self._drop()
            log.warning(
                "epmd has stopped: new nodes can't find %s until it is back; connections stay open", self._alive
            )
            told = False
            for attempt in count():
                await asyncio.sleep(RETRY.nth(attempt))
                try:
                    reader, _ = await self._register()
                    break
                except (
                    ConfigError,
                    NotConnected,
                ) as error:  # the name or the port is taken now
                    if not told:
                        log.error("can't register with epmd again, but keep trying: %s", error)
                        told = True
                except OSError as error:
                    log.debug("epmd is still not there: %s", error)
            log.info("epmd knows %s again", self._alive)

    def _drop(self) -> None:
        writer, self._writer = self._writer, None
        if writer is not None:
            writer.close()


def _why(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return "no answer in time"
    return error_text(error) if isinstance(error, OSError) else str(error)


async def _send_request(address: str, port: int, request: bytes) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connect and send. A transport's write could raise SIGPIPE, and a new socket has room for any request."""
    connected = await dial_tcp(address, port)
    try:
        connected.sendall(_framed(request), SEND_FLAGS)
    except OSError:
        connected.close()
        raise
    return await asyncio.open_connection(sock=connected)


def _framed(request: bytes) -> bytes:
    return len(request).to_bytes(2, "big") + request


def _port_of_environment() -> int:
    text = os.environ.get("ERL_EPMD_PORT", "")
    if not text:
        return DEFAULT_PORT
    if text.isdigit() and 0 < int(text) < 65536:
        return int(text)
    raise ConfigError(f"ERL_EPMD_PORT must be a port from 1 to 65535, not {text!r}", "epmd_port")
