"""The temporary node that every command starts to connect to a running one, its *target*.

Nobody can connect to it, unless it joins the cluster. A *seat* is a directory and a name for one command at a time.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from msgspec import Struct, field

from barrel_p2p import Atom, AuthError, HandshakeError, Node, NotConnected
from barrel_p2p.auth.keys import KeyStore
from barrel_p2p.cli import logs
from barrel_p2p.cli.arguments import Parser, given
from barrel_p2p.cli.exits import Usage
from barrel_p2p.cli.identity import alive_name, home, own_host, runs_with_first_key, seat
from barrel_p2p.cli.stated_address import stated_address
from barrel_p2p.distribution.connect.establish import LAST_WORDS_SECONDS
from barrel_p2p.net.discovery.contacts import Contacts
from barrel_p2p.net.discovery.lookup import NAME, Answer, Discovery, Source
from barrel_p2p.node.config import Given, check_options
from barrel_p2p.options import Address, Options
from barrel_p2p.term.node_name import file_name_of, host_of, validate_node_name

#: Options that a file or a variable sets for the user's node. They don't hold for the temporary one.
_OF_THE_NODE = frozenset({
    "name", "app", "data_dir", "listen_host", "published", "log_level", "json_logs", "observable", "ready_file",
    "slots", "max_unauthenticated", "advertise_port", "contact_nodes",
})  # fmt: skip
_NO_ARGUMENTS = frozenset({
    "listen_host", "listen_port", "advertise_port", "published", "max_share_bytes", "max_unauthenticated",
    "observable", "ready_file", "slots",
})  # fmt: skip
_ARGUMENTS = frozenset(Options.__dataclass_fields__) - _NO_ARGUMENTS | {"log_level"}
#: Arguments that matter to a short-lived client. The help leaves out the others, which are accepted as well.
_IN_HELP = frozenset({
    "proto_dist", "cookie", "cookie_file", "cluster_secret", "cluster_secret_file", "peers", "discovery_dir", "dns_srv",
    "epmd_port", "start_epmd", "data_dir", "trust_mode", "cookie_only_nodes", "auth_timestamp_window_ms",
    "auth_handshake_timeout_ms", "setup_timeout_ms", "max_message", "none_atom", "log_level",
    "tls_cert_file", "tls_key_file", "tls_ca_file", "tls_server_name", "contact_nodes",
})  # fmt: skip
_TEXTS = dict.fromkeys(_ARGUMENTS - _IN_HELP, argparse.SUPPRESS) | {
    "data_dir": "Use the key and the pins of the node that owns this directory. The node must be stopped. "
    "Default: a key of this command, in ~/.local/share/barrel-p2p.",
    "contact_nodes": "Ask these nodes where NODE listens, if it isn't at the usual port.",
    "log_level": "Show log lines of this command's own node. Default: none.",
}


def client_parser(name: str, text: str, examples: Sequence[str]) -> Parser:
    """Return the parser of a command that connects to the node NODE."""
    parser = Parser(name, text, examples)
    parser.add_argument("node", metavar="NODE", help="the node's name, such as bob@127.0.0.1")
    add_options(parser)
    return parser


def add_options(parser: Parser, *, without: frozenset[str] = frozenset()) -> None:
    """Add the options that say how to connect."""
    parser.add_argument("--as", dest="own_name", metavar="NAME", help="connect under this name")
    parser.add_settings((_ARGUMENTS - without).__contains__, **_TEXTS)


class WrongGuess(NotConnected):
    """No place of discovery knows the port of the target, and it isn't at the usual one."""


class Client(Struct):
    """The running temporary node, and how to reach ``target``.

    Attributes:
        data_dir: The directory that the user gave, with the key of another node. None for the key of this command.
        stated: What a member has said about the target, if one was asked.
        answers: What each place of discovery said, after ``find``.
    """

    node: Node
    target: Atom
    options: Options
    data_dir: Path | None
    stated: Answer | None = None
    answers: list[Answer] = field(default_factory=list)

    async def find(self) -> list[tuple[str, int]]:
        """The target's addresses, from the first place of discovery that has some.

        The node itself gets no discovery directory, because it would publish its own address there.
        """
        options = self.options
        self.answers.clear()
        directory = Path(options.discovery_dir) if options.discovery_dir is not None else None
        if directory is not None and not directory.is_dir():
            self.answers.append(Answer(f"the discovery directory {directory}", "does not exist"))
            directory = None
        async for answer in Discovery(options, directory).ask(self.target):
            for each in (self.stated, answer) if self.stated and answer.place == NAME else (answer,):
                self.answers.append(each)
                if each.addresses:
                    return list(each.addresses)
        return []

    @property
    def has_guessed(self) -> bool:
        """Whether ``find`` knows only the host of the target."""
        return bool(self.answers) and self.answers[-1].place == NAME

    async def dial(self, address: tuple[str, int] | None) -> None:
        """Connect by one address. If we refuse the target, wait until it has read the reason."""
        if self.has_guessed or (self.stated is not None and self.stated in self.answers):
            self.node._kernel.carrier.locator.given_source = Source.GUESS
        try:
            await self.node.connect(self.target, address)
        except (AuthError, HandshakeError) as error:
            await asyncio.sleep(2 * LAST_WORDS_SECONDS)
            if error.reason == "not_allowed" and not self.options.over_tcp:  # A Python node has no other cause.
                text = f"{self.target} refuses this command: the name {self.node.name} is in use there"
                raise HandshakeError("not_allowed", text, self.target) from error
            raise

    async def connect(self) -> None:
        """Connect to the target. Raises NotConnected, AuthError or HandshakeError."""
        if self.options.over_tcp:
            await self.dial(None)  # the node asks epmd
            return
        failure = None
        for address in await self.find():
            try:
                await self.dial(address)
                return
            except NotConnected as error:
                failure = failure or error
        said = "; ".join(f"{answer.place} {answer.text}" for answer in self.answers)
        if failure is None:
            raise NotConnected(f"nobody knows where {self.target} listens: {said}", "unknown_address")
        why = str(failure).removeprefix(f"no connection to {self.target}: ")
        text = f"no connection to {self.target}: {why} ({said})"
        if self.has_guessed and self.stated is None:
            raise WrongGuess(f"{text}. For a node on a free port, add --contact-nodes", failure.reason, failure.code)
        raise NotConnected(text, failure.reason, failure.code)


@contextlib.asynccontextmanager
async def open_client(
    arguments: argparse.Namespace, *, connects: bool = True, joins: bool = False
) -> AsyncIterator[Client]:
    """Run a temporary node for the length of the block.

    Args:
        connects: Connect to the target first. If its port is unknown, the contacts are asked for it.
        joins: The node will join the cluster, so it finds other nodes by itself, and they can connect to it.

    Raises:
        Usage, ConfigError: An argument or option can't be used.
    """
    async with contextlib.AsyncExitStack() as stack:
        try:
            client = await stack.enter_async_context(_run_client(arguments, connects=connects, joins=joins))
        except WrongGuess:  # The guess comes first, so that a node at the usual port needs no living contact.
            stated = await _ask_contacts(arguments)
            if stated is None:
                raise
            client = await stack.enter_async_context(_run_client(arguments, connects=True, joins=joins, stated=stated))
        yield client


async def ask_member(arguments: argparse.Namespace, member: str, address: Address | None = None) -> Answer:
    """Ask a member where the target listens. ``address`` is that of the member, if a service record has told it."""
    target = validate_node_name(arguments.node)
    of_member = argparse.Namespace(**vars(arguments) | {"node": member})
    async with _run_client(of_member, connects=False, joins=True) as command:
        if command.options.over_tcp:
            raise Usage("--via needs the carrier barrel_p2p: over TCP, epmd knows the ports")
        await (command.connect() if address is None else command.dial(address))
        return await stated_address(command.node, command.target, target)


async def _ask_contacts(arguments: argparse.Namespace) -> Answer | None:
    """Return what the first contact that answers says about the target, or None if there is no other contact."""
    entry = given(arguments).get("contact_nodes")
    if entry is None:
        return None
    failure = None
    for contact in await Contacts(entry.value).find():
        if contact.name == arguments.node:
            continue
        try:
            return await ask_member(arguments, contact.name, contact.address)
        except NotConnected as error:
            failure = Answer(f"the contact {contact.name}", f"can't be asked: {error}")
    return failure


@contextlib.asynccontextmanager
async def _run_client(
    arguments: argparse.Namespace, *, connects: bool, joins: bool, stated: Answer | None = None
) -> AsyncIterator[Client]:
    target = validate_node_name(arguments.node)
    everything = given(arguments)
    found = {
        name: entry for name, entry in everything.items() if name not in _OF_THE_NODE or entry.source.startswith("--")
    }
    options = check_options(found)
    found.pop("contact_nodes", None)  # With contacts it would join the cluster.
    if "log_level" in found:
        logs.set_up(found["log_level"].value)
    else:
        logs.off()  # the command itself reports what fails
    given_dir = Path(options.data_dir) if options.data_dir is not None else None
    with contextlib.ExitStack() as stack:
        if given_dir is None:
            data_dir, alive = stack.enter_context(seat())
        else:
            data_dir, alive = given_dir, alive_name(KeyStore(given_dir / "keys").load_or_create().public_key)
        name = arguments.own_name or f"{alive}@{await own_host(host_of(target), options)}"
        node = Node(name, **_node_options(found, options, data_dir, joins=joins))
        node._is_command = True
        node._usual_port = options.listen_port
        if given_dir is None and not options.uses_user_secret:  # That secret needs no pins, and must move none.
            node._data_dir.keys = home() / "keys"  # all seats share the key and the pins
        async with node:
            if given_dir is None and node._kernel.carrier.keys is not None:
                node.keys._trust.vouches_for = partial(_runs_here, target, everything.get("data_dir"))
            client = Client(node, target, options, given_dir, stated)
            if connects:
                await client.connect()
            yield client


def _runs_here(target: Atom, data_dir: Given | None, name: Atom, key: bytes) -> bool:
    """Whether the node with this key runs in the directory that ``barrel start`` would give it here.

    A new directory brings a new key, and the user who can read it has no reason to doubt it.
    """
    if name == target and data_dir is not None and data_dir.value is not None:
        return runs_with_first_key(Path(data_dir.value), key)
    return runs_with_first_key(Path("data") / file_name_of(name), key)


def _node_options(found: dict[str, Given], options: Options, data_dir: Path, *, joins: bool) -> dict[str, Any]:
    own: dict[str, Any] = {"data_dir": data_dir, "listen_port": 0}
    if not joins:
        own["listen_host"] = "127.0.0.1"
    if not joins and options.proto_dist == "barrel_p2p":
        own |= {"discovery_dir": None, "peers": {}}  # ``Client.find`` asks them
    known = Options.__dataclass_fields__
    return {name: entry.value for name, entry in found.items() if name in known} | own
