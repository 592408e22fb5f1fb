"""``barrel keys ...`` and ``barrel cert rotate``: keys and pins of this command, or of a node that is stopped."""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import re
import sys
from contextlib import nullcontext
from pathlib import Path

from barrel_p2p import Atom, AuthError, ConfigError
from barrel_p2p.auth.fingerprint import fingerprint, fingerprint_hex, fingerprint_words
from barrel_p2p.auth.keys import KeyStore, TrustStore
from barrel_p2p.cli.arguments import Parser
from barrel_p2p.cli.client import add_options
from barrel_p2p.cli.exits import FAILED, OK, Usage
from barrel_p2p.cli.identity import alive_name, home
from barrel_p2p.cli.unpin import unpin_on
from barrel_p2p.disk.directory import DataDir, DirectoryInUse
from barrel_p2p.disk.text import BOM, read_text
from barrel_p2p.net import certificate
from barrel_p2p.node.config import values
from barrel_p2p.term.node_name import file_name_of, is_node_name, validate_node_name

TEXTS = {
    "keys init": "Make the key of a node, unless it has one, and print a line for `barrel keys import`. Use it to "
    "set up strict mode before any node has run.",
    "keys import": "Pin all keys of FILE, which has the lines that `barrel keys init` or `barrel keys export` print. "
    "The node's own key is skipped. After an error in FILE, nothing is pinned.",
    "keys show": "Show the public key of this command (created on first use), or of the node that owns DIR.",
    "keys list": "List the pinned keys of other nodes: name, fingerprint and public key in hexadecimal.",
    "keys pin": "Trust a public key for a node. KEY is the line `public` that `barrel keys show` prints for that node.",
    "keys unpin": "Remove the pinned key of a node. In trust mode tofu, the next key that the node presents is pinned. "
    "With --on, each node in strict mode also closes its connection to NODE. Without --on or --data-dir, the pin is "
    "that of this command.",
    "keys export": "Print the pins as `barrel keys pin` commands, to run on another machine. With NODE, also print the "
    "key of the node that owns DIR. With --own or without DIR, print only that key, as for admitting an operator.",
    "keys rotate": "Replace the key of the stopped node that owns DIR. The old key endorses the new one and is kept "
    "as a backup. In a running node, call node.rotate_identity().",
    "cert rotate": "Replace the TLS certificate of the stopped node that owns DIR. The old one is kept as a backup. "
    "In a running node, call node.rotate_cert().",
}
EXAMPLES = {
    "keys init": ("barrel keys init bob@10.0.0.2",),
    "keys import": ("barrel keys import cluster.keys --data-dir data/bob@10.0.0.2",),
    "keys show": ("barrel keys show", "barrel keys show --data-dir data/bob@127.0.0.1"),
    "keys list": ("barrel keys list",),
    "keys pin": ("barrel keys pin bob@10.0.0.2 d56c938093251ffa63b7c431ebce77dc1c8aa9c1b482880e5bc1392a2ff52aef",),
    "keys unpin": (
        "barrel keys unpin bob@10.0.0.2",
        "barrel keys unpin bob@10.0.0.2 --on alice@10.0.0.1 --on carol@10.0.0.3 --as ops@10.0.0.9",
        "barrel keys unpin bob@10.0.0.2 --data-dir data/alice@10.0.0.1",
    ),
    "keys export": (
        "barrel keys export bob@10.0.0.2 --data-dir data/bob@10.0.0.2",
        "barrel keys export ops@10.0.0.9",
    ),
    "keys rotate": ("barrel keys rotate bob@10.0.0.2 --data-dir data/bob@10.0.0.2",),
    "cert rotate": ("barrel cert rotate --data-dir data/bob@10.0.0.2",),
}


def parser(name: str) -> Parser:
    made = Parser(name, TEXTS[name], EXAMPLES[name])
    made.set_defaults(action=name)
    if name in ("keys init", "keys pin", "keys unpin", "keys rotate"):
        made.add_argument("node", metavar="NODE", help="the node's name, such as bob@127.0.0.1")
    if name == "keys export":
        made.add_argument("node", metavar="NODE", nargs="?", help="the name of the node that owns DIR")
        made.add_argument("--own", action="store_true", help="print only the key of NODE, without the pins")
    if name == "keys pin":
        made.add_argument("key", metavar="KEY", help="the public key, 64 hexadecimal digits; not its fingerprint")
    if name == "keys import":
        made.add_argument("file", metavar="FILE", help="the file with the keys, or - for standard input")
    if name == "keys init":
        made.add_argument("--data-dir", metavar="DIR", help="data directory of the node; default: data/NODE")
    elif name in ("keys rotate", "cert rotate"):
        made.add_argument("--data-dir", metavar="DIR", required=True, help="data directory of the node")
    else:
        made.add_argument("--data-dir", metavar="DIR", help="data directory of a node; default: that of this command")
    if name == "keys unpin":
        text = "remove the pin from this running node, which must have the command in its admin_nodes; may be repeated"
        made.add_argument("--on", metavar="PEER", action="append", help=text)
        add_options(made, without=frozenset({"data_dir"}))
    return made


def run(arguments: argparse.Namespace) -> int:
    try:
        directory = values.path(arguments.data_dir) if arguments.data_dir else None
    except ValueError as error:
        raise Usage(f"--data-dir: {error}") from None
    match arguments.action:
        case "keys init":
            _init(directory, validate_node_name(arguments.node))
        case "keys show":
            _show(directory)
        case "keys list":
            for name, key in TrustStore(_keys(directory)).pins().items():
                print(f"{name}  {fingerprint(key)}  {key.hex()}")
        case "keys export":
            _export(directory, arguments.node, own=arguments.own)
        case "keys unpin":
            return _unpin(directory, arguments)
        case _:
            with _at_rest(directory):
                _change(directory, arguments)
    return OK


def _unpin(directory: Path | None, arguments: argparse.Namespace) -> int:
    if arguments.on:
        if directory is not None:
            raise Usage("barrel keys unpin: use --on for a running node, or --data-dir for a stopped one")
        return asyncio.run(unpin_on(arguments.on, arguments))
    with _at_rest(directory):
        was_pinned = TrustStore(_keys(directory)).unpin(arguments.node)
    print(f"{arguments.node} {'is unpinned' if was_pinned else 'was not pinned'} {_whose(directory)}")
    return OK if was_pinned else FAILED


def _change(directory: Path | None, arguments: argparse.Namespace) -> None:
    if directory is not None and arguments.action == "keys rotate":
        _rotate(directory, arguments.node)
    elif directory is not None and arguments.action == "cert rotate":
        made = certificate.rotate(directory / "quic")
        print(f"{directory / 'quic' / 'node.crt'} is new and expires on {made.not_after:%Y-%m-%d}")
    elif arguments.action == "keys pin":
        _pin(TrustStore(_keys(directory)), directory, {arguments.node: _public_key(arguments.key, "barrel keys pin")})
    else:
        trust, own = TrustStore(_keys(directory)), KeyStore(_keys(directory)).load_or_create().public_key
        _pin(trust, directory, {node: key for node, key in _read(arguments.file, trust).items() if key != own})


def _init(directory: Path | None, node: str) -> None:
    with DataDir(directory or Path("data") / file_name_of(node), is_named_after_node=directory is None).lock() as data:
        print(f"barrel keys pin {node} {KeyStore(data.keys).load_or_create().public_key.hex()}")
    print(f"the key of {node} is in {data.path}", file=sys.stderr)


def _show(directory: Path | None) -> None:
    identity = KeyStore(_keys(directory)).load_or_create()
    if directory is None:
        print(f"name         {alive_name(identity.public_key)}@<address of this machine>")
    print(f"fingerprint  {identity.fingerprint}")
    print(f"hex          SHA256:{fingerprint_hex(identity.public_key)}  (the fingerprint as Erlang nodes log it)")
    print(f"words        {fingerprint_words(identity.public_key)}")
    print(f"public       {identity.public_key.hex()}")


def _export(directory: Path | None, node: str | None, *, own: bool) -> None:
    if own and node is None:
        raise Usage("barrel keys export: --own needs the name NODE that the key belongs to")
    keys = _keys(directory)
    if node is not None:
        print(f"barrel keys pin {validate_node_name(node)} {KeyStore(keys).load_or_create().public_key.hex()}")
    if own or (node is not None and directory is None):  # The commands have the pins of all projects.
        return
    for name, key in TrustStore(keys).pins().items():
        print(f"barrel keys pin {name} {key.hex()}")


def _rotate(directory: Path, node: str) -> None:
    name = validate_node_name(node)
    store = KeyStore(_keys(directory))
    old = store.load_or_create()
    new = store.rotate(name)
    print(f"{name} has a new key, endorsed by the old one")
    print(f"old    {old.fingerprint}")
    print(f"new    {new.fingerprint}")
    print(f"words  {fingerprint_words(new.public_key)}")
    print("Python nodes accept the new key by themselves. On Erlang nodes, remove the pin of the old key.")


def _pin(trust: TrustStore, directory: Path | None, keys: dict[str, bytes]) -> None:
    for node, key in keys.items():
        try:
            trust.pin(node, key)
        except AuthError as error:
            raise Usage(f"barrel keys pin: {error} (barrel keys unpin {node})") from None
        print(f"{node} is pinned to {fingerprint(key)} {_whose(directory)}")


def _whose(directory: Path | None) -> str:
    if directory is None:
        return f"for your barrel commands, in {home()}. To change the pins of a node, add --data-dir DIR"
    return f"for the node in {directory}"


def _read(file: str, trust: TrustStore) -> dict[str, bytes]:
    """The keys of a file by node. They contradict neither each other nor a pin."""
    try:
        with nullcontext(sys.stdin.buffer) if file == "-" else Path(file).open("rb") as opened:
            text = read_text(opened, Path(file))
    except OSError as error:
        raise Usage(f"barrel keys import: can't read {file}: {error.strerror}") from None
    keys: dict[str, bytes] = {}
    for number, line in enumerate(text.splitlines(), 1):
        place = f"{file}, line {number}"
        match line.replace(BOM, "").partition("#")[0].split():  # joined files may each have a mark
            case ["barrel", "keys", "pin", node, written] if is_node_name(node):
                key = _public_key(written, place)
                if keys.setdefault(node, key) != key:
                    raise Usage(f"{place}: an earlier line has another key for {node}. Remove the outdated line")
                if trust.pins().get(Atom(node), key) != key:
                    raise Usage(
                        f"{place}: another key is pinned for {node}. If it has changed, run `barrel keys unpin`"
                    )
            case [_, *_]:
                raise Usage(f"{place}: expected `barrel keys pin NODE KEY`, as `barrel keys init` prints it")
    if not keys:
        raise Usage(f"{file} has no keys: fill it with the output of `barrel keys init` for each node")
    return keys


def _public_key(written: str, place: str) -> bytes:
    """Read a key. A pinned fingerprint would make the node look like an impostor."""
    advice = "give the line `public` that `barrel keys show` prints for that node"
    text = values.bare(written).lower()
    if text.startswith("sha256:"):
        raise Usage(f"{place}: this is the fingerprint of a key: {advice}")
    digits = re.sub(r"^0x|[\s:]", "", text)
    if not re.fullmatch("[0-9a-f]{64}", digits):
        raise Usage(f"{place}: the key is not a hexadecimal number of 64 digits: {advice}")
    key = bytes.fromhex(digits)
    if not _is_on_curve(key):
        raise Usage(f"{place}: this is not an Ed25519 key, but perhaps its fingerprint: {advice}")
    return key


def _is_on_curve(key: bytes) -> bool:
    """Whether the bytes encode a point (RFC 8032, 5.1.3). Half of all fingerprints don't."""
    p = 2**255 - 19
    d = -121665 * pow(121666, -1, p)
    y = int.from_bytes(key, "little") % 2**255
    x_squared = (y * y - 1) * pow(d * y * y + 1, -1, p)
    return pow(x_squared, (p - 1) // 2, p) in (0, 1)


def _keys(directory: Path | None) -> Path:
    """The directory of the keys. If the user names one it must exist, so that a typo makes no new identity."""
    if directory is None:
        return home() / "keys"
    if not (directory / "keys" / "node.key").exists():
        raise ConfigError(
            f"{directory} is not the data directory of a node: {directory / 'keys' / 'node.key'} does not exist. "
            "A node makes its key when it first starts, or with `barrel keys init`"
        )
    return directory / "keys"


def _at_rest(directory: Path | None) -> contextlib.AbstractContextManager[object]:
    """Refuse the directory of a running node: it has its pins in memory and would not see a change on disk."""
    if directory is None:
        return contextlib.nullcontext()
    _keys(directory)
    try:
        return DataDir(directory).lock()
    except DirectoryInUse as error:
        advice = "Stop that node first. Only `barrel keys unpin NODE --on PEER` changes a running node"
        raise ConfigError(f"{str(error).partition(': give')[0]}. {advice}") from None
