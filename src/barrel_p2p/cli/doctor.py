"""``barrel doctor NODE``: connect step by step, and explain the step that fails."""

from __future__ import annotations

import argparse
import time
from collections.abc import Sequence
from typing import Any

from barrel_p2p import AuthError, ConfigError, HandshakeError, NotConnected, PeerInfo
from barrel_p2p.auth.fingerprint import fingerprint
from barrel_p2p.auth.wire import OLD_VERSION, VERSION
from barrel_p2p.cli.advice import Advice, advise, with_commands
from barrel_p2p.cli.arguments import Parser
from barrel_p2p.cli.checklist import Checklist
from barrel_p2p.cli.client import Client, WrongGuess, ask_member, client_parser, open_client
from barrel_p2p.cli.exits import NOT_CONNECTED, OK
from barrel_p2p.distribution.flags import DEFAULT, MANDATORY, Flags, explain
from barrel_p2p.net.discovery.epmd import Epmd
from barrel_p2p.net.discovery.lookup import Answer
from barrel_p2p.options import DEFAULT_COOKIE
from barrel_p2p.support.platform.shell import quoted
from barrel_p2p.term.node_name import have_same_form, host_of

TEXT = """\
Connect to a node step by step. If a step fails, explain whose fault it is and what to do. Exit status 0 if all is well,
3 if not.

A node on a free port of another machine is known only to its cluster. --via asks a member where it listens.

With --proto-dist inet_tcp or inet_tls it connects to a stock Erlang node.

The command uses its own key. To test the connection from another node, stop that node and pass its name and data
directory: --as alice@10.0.0.1 --data-dir data/alice@10.0.0.1
"""
EXAMPLES = (
    "barrel doctor bob@127.0.0.1",
    "barrel doctor bob@10.0.0.2 --config node.toml",
    "barrel doctor worker-3@10.0.0.2 --via seed@10.0.0.1",
    "barrel doctor erl@10.0.0.2 --proto-dist inet_tcp --cookie secret",
    "barrel doctor bob@10.0.0.2 --as alice@10.0.0.1 --data-dir data/alice@10.0.0.1",
)

#: The steps in the order in which two nodes take them. One more, "release", follows the cookie if it fails.
STEPS = ("address", "transport", "key", "clock", "name", "flags", "cookie", "round trip")
TCP_STEPS = ("address", "epmd", "transport", "name", "flags", "cookie", "round trip")
PINGS = 5
EPMD_SECONDS = 1.0  # short, as the answer only improves an advice
MAX_NAMES = 20  # shown of those that epmd knows


def parser(name: str) -> Parser:
    made = client_parser(name, TEXT, EXAMPLES)
    made.add_argument("--via", metavar="MEMBER", help="also ask this member of its cluster where the node listens")
    return made


async def run(arguments: argparse.Namespace) -> int:
    stated = None if arguments.via is None else await _ask_via(arguments)
    try:
        async with open_client(arguments, connects=False) as client:
            client.stated = stated
            return await (TcpExamination if client.options.over_tcp else Examination)(client).run()
    except NotConnected as error:
        if error.reason != "no_epmd":
            raise
        steps = Checklist(TCP_STEPS)
        steps.failed("epmd", str(error).partition(": start one")[0], advise("no_own_epmd", over_tcp=True))
        steps.close()
        return NOT_CONNECTED


async def _ask_via(arguments: argparse.Namespace) -> Answer:
    try:
        return await ask_member(arguments, arguments.via)
    except WrongGuess as error:
        return Answer(f"the member {arguments.via}", f"can't be asked, because --via needs a known port: {error}")


class Examination:
    """One connection over QUIC, reported step by step."""

    steps: tuple[str, ...] = STEPS
    transport = "UDP (QUIC 1, TLS 1.3)"

    def __init__(self, client: Client) -> None:
        self.client = client
        self.node = client.node
        self.target = client.target
        self.list = Checklist(self.steps)
        self.address = ("", 0)  # the one that was tried last

    async def run(self) -> int:
        print(f"{self.node.name} connects to {self.target} (carrier {self.client.options.proto_dist})")
        self._introduce()
        print()
        ok = await self._connect() and await self._round_trip()
        self.list.close()
        return OK if ok else NOT_CONNECTED

    def _introduce(self) -> None:
        print(f"our key {self.node.keys.fingerprint}, trust mode {self.node.keys.trust_mode}")

    async def _connect(self) -> bool:
        """Try the addresses in turn, and report each step. Return whether the target is connected."""
        addresses = await self._find()
        for address in addresses:
            self.address = address
            try:
                await self.client.dial(address)
            except NotConnected as error:
                await self._no_transport(error, last=address == addresses[-1])
            except AuthError as error:
                self._refused_keys(error)
                return False
            except HandshakeError as error:
                self._refused_handshake(error)
                return False
            else:
                info = self.node.peer_info(self.target)
                assert info is not None
                self._connected(info)
                return True
        return False

    # --- address and transport ----------------------------------------------------------------------------------------

    async def _find(self) -> list[tuple[str, int]]:
        """The addresses to try. If there are none, the failed step is in the list already."""
        addresses = await self.client.find()
        answers = dict.fromkeys(filter(None, [*self.client.answers, self.client.stated]))
        said = [f"{answer.place} {answer.text}" for answer in answers]
        if addresses:
            self.list.passed("address", ", ".join(f"{host}:{port}" for host, port in addresses), said)
        else:
            text = f"nobody knows where {self.target} listens"
            self.list.failed("address", text, self._advice("unknown_address"), said)
        return addresses

    async def _no_transport(self, error: NotConnected, *, last: bool) -> None:
        host, port = self.address
        remarks = []
        stated = self.client.stated
        if stated is not None and self.client.has_guessed:
            remarks.append(f"The port {port} is a guess, because {stated.place} has told none. Check both names.")
        elif stated is not None and self.address in stated.addresses:
            remarks.append("The node has stated this port. If it has the option advertise_port, check that.")
        elif self.client.has_guessed:
            remarks.append(
                f"The port {port} is a guess: no place of discovery lists {self.target}, only its address is known. "
                "Add --via with a member of its cluster. Or run this command in the directory where the node was "
                "started, or add --discovery-dir or --peers."
            )
        if not last:
            remarks.append("The next address is tried.")
        elif await self._is_in_epmd(host):
            remarks.append(
                f"epmd at {host} knows {self.target}. If it is a stock Erlang node, which speaks TCP, "
                "add --proto-dist inet_tcp."
            )
        self.list.failed("transport", str(error), self._advice(error.reason, code=error.code), remarks)

    async def _is_in_epmd(self, host: str) -> bool:
        try:
            epmd = Epmd(self.client.options.epmd_port, timeout=EPMD_SECONDS)
            return self.target.partition("@")[0] in await epmd.names(host)
        except (NotConnected, ConfigError):
            return False

    def _transport_passed(self) -> None:
        host, port = self.address
        self.list.passed("transport", f"{host}:{port} answers over {self.transport}")

    # --- the key exchange and the distribution handshake --------------------------------------------------------------

    def _refused_keys(self, error: AuthError) -> None:
        advice = self._advice(error.reason, **_told(error.details))
        self._transport_passed()
        if advice.step in ("clock", "name") and "presented" not in error.details:
            self.list.skipped("key", "the exchange ended before this step")
        remarks = [
            f"{word:<10} {fingerprint(key)}" for word in ("pinned", "presented") if (key := error.details.get(word))
        ]
        self.list.failed(advice.step, with_commands(str(error)), advice, remarks)

    def _refused_handshake(self, error: HandshakeError) -> None:
        details = error.details
        advice = self._advice(error.reason, **_told(details))
        self._transport_passed()
        if "public_key" in details:
            self._key_passed(details["public_key"], details["first_contact"], stored=False)
            self._clock_passed(details["clock_offset_ms"])
        if advice.step in ("flags", "cookie", "release"):
            self.list.passed("name", f"{self.target} accepts us as {self.node.name}")
        if advice.step in ("cookie", "release"):
            self.list.passed("flags", "all required flags")
        if advice.step == "release":
            self.list.passed("cookie", "the same on both sides")
        remarks = [f"missing    {flag}" for flag in details.get("missing_flags", ())]
        self.list.failed(advice.step, str(error), advice, remarks)

    def _connected(self, info: PeerInfo) -> None:
        self._transport_passed()
        if "key" in self.steps:
            self._key_passed(info.public_key, info.first_contact, stored=True, remarks=self._version_remarks(info))
            self._clock_passed(info.clock_offset_ms)
        self.list.passed("name", f"{self.target} accepts us as {self.node.name}")
        lacking = explain(DEFAULT & ~info.flags & ~Flags.PYTHON & ~Flags.PUBLISHED)
        kind = "a Python node" if info.flags & Flags.PYTHON else "an Erlang node"
        kind += ", visible in nodes()" if info.flags & Flags.PUBLISHED else ", hidden"
        rest = f"without the optional {', '.join(lacking)}" if lacking else "and every optional one"
        self.list.passed("flags", f"all {len(explain(MANDATORY))} required flags {rest}; {kind}")
        options = self.client.options
        is_guarded = options.derives_keys and self.node.keys.trust_mode == "strict"
        public = options.dialling_cookie == DEFAULT_COOKIE and not is_guarded
        remarks = ["It is the public default. Set your own cookie on all nodes."] if public else []
        self.list.passed("cookie", "the same on both sides", remarks)

    def _version_remarks(self, info: PeerInfo) -> list[str]:
        channel = self.node._kernel.channel(self.target)
        if channel is None or info.public_key is None:
            return []
        remarks = [f"The key exchange has version {channel.auth_version}."]
        if channel.auth_version == OLD_VERSION:
            remarks.append(f"Its signatures can be relayed. Upgrade {self.target} to get version {VERSION}.")
        return remarks

    def _key_passed(self, key: bytes | None, first_contact: bool, *, stored: bool, remarks: Sequence[str] = ()) -> None:
        if key is None:
            text = "not needed: both sides list each other in cookie_only_nodes"
        elif first_contact and not stored:
            text = f"{fingerprint(key)}, not seen before, not pinned because the connection failed"
        elif first_contact:
            text = f"{fingerprint(key)}, first seen and pinned now"
            compare = "Compare it with what the node printed at start-up, or `barrel keys show --data-dir ...` there."
            remarks = [compare, *remarks]
        elif self.node.keys.pins.get(self.target, key) != key:
            text = f"{fingerprint(key)}, as in its directory"
        else:
            text = f"{fingerprint(key)}, as pinned"
        self.list.passed("key", text, remarks)

    def _clock_passed(self, offset: int | None) -> None:
        if offset is None:
            self.list.skipped("clock", "the exchange did not include the time")
            return
        size = abs(offset)
        text = f"{size} ms" if size < 1000 else f"{size / 1000:.1f} s"
        allowed = 2 * self.client.options.auth_timestamp_window_ms / 1000
        self.list.passed("clock", f"{text} {'ahead of' if offset >= 0 else 'behind'} ours ({allowed:g} s allowed)")

    def _advice(self, reason: str, **details: Any) -> Advice:
        return advise(
            reason,
            node=self.target,
            own_name=self.node.name,
            own_key=self.node.keys.public_key.hex(),
            ours=f" --data-dir {quoted(self.client.data_dir)}" if self.client.data_dir is not None else "",
            **details,
        )

    # --- once connected -----------------------------------------------------------------------------------------------

    async def _round_trip(self) -> bool:
        times = []
        for _ in range(PINGS):
            started = time.perf_counter()
            if not await self.node.ping(self.target):
                text = f"{self.target} accepted the connection, but its net_kernel does not answer"
                self.list.failed("round trip", text, self._advice("no_pong"))
                return False
            times.append((time.perf_counter() - started) * 1000)
        self.list.passed("round trip", f"{min(times):.1f} to {max(times):.1f} ms in {PINGS} pings")
        return True


class TcpExamination(Examination):
    """One connection over TCP. epmd knows the port of the node, and there are no keys and no clocks to compare."""

    steps = TCP_STEPS
    transport = "TCP"

    def _introduce(self) -> None:
        if self.client.options.proto_dist == "inet_tls":
            print(f"our certificate {self.client.options.tls_cert_file}, CAs {self.client.options.tls_ca_file}")
        else:
            print("this carrier has no encryption and no keys: anyone with the cookie can connect")

    async def _find(self) -> list[tuple[str, int]]:
        if not have_same_form(self.target, self.node.name):
            text = f"{self.target} and {self.node.name}: nodes with short names can't connect to nodes with long names"
            self.list.failed("name", text, self._advice("name_form"))
            return []
        epmd = Epmd(self.client.options.epmd_port, timeout=self.client.options.setup_timeout_ms / 1000)
        given = self.client.options.peers.get(self.target)
        try:
            addresses = await epmd.resolve(given[0] if given else host_of(self.target), given[1] if given else 0)
        except NotConnected as error:
            self.list.failed("address", str(error), self._advice("unknown_host"))
            return []
        if given:
            self.list.passed("address", f"{addresses[0][0]}:{given[1]}, as peers says")
            self.list.skipped("epmd", "not asked, because peers gives the port")
            return addresses
        self.list.passed("address", ", ".join(host for host, _ in addresses))
        return await self._ask_epmd(epmd, [host for host, _ in addresses])

    async def _ask_epmd(self, epmd: Epmd, hosts: list[str]) -> list[tuple[str, int]]:
        alive, ours = self.target.partition("@")[0], self.node.name.partition("@")[0]
        text = ""
        for host in hosts:
            try:
                known = await epmd.names(host)
            except NotConnected as error:
                text = text or str(error)
                continue
            if alive in known:
                self.list.passed("epmd", f"{host}:{epmd.port} knows {alive}: it listens on port {known[alive]}")
                return [(host, known[alive])]
            others = [f"{name}, on port {port}" for name, port in sorted(known.items()) if name != ours]
            more = [f"and {len(others) - MAX_NAMES} more"] if len(others) > MAX_NAMES else []
            remarks = [f"it knows   {line}" for line in others[:MAX_NAMES]] + more or ["it knows   nobody"]
            self.list.failed("epmd", f"{host}:{epmd.port} does not know {alive}", self._advice("not_in_epmd"), remarks)
            return []
        self.list.failed("epmd", text, self._advice("no_epmd_there"))
        return []

    async def _no_transport(self, error: NotConnected, *, last: bool) -> None:
        remarks = [] if last else ["The next address is tried."]
        self.list.failed("transport", str(error), self._advice(error.reason), remarks)

    def _advice(self, reason: str, **details: Any) -> Advice:
        carrier = self.client.options.proto_dist
        return advise(reason, over_tcp=True, node=self.target, own_name=self.node.name, carrier=carrier, **details)


def _told(details: Any) -> dict[str, str]:
    """The details of an error that an advice may repeat."""
    told = {name: details.get(name, "") for name in ("waiting_for", "answered")}
    return told | {"presented": details["presented"].hex()} if details.get("presented") else told
