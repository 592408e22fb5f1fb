"""``barrel keys ...`` and ``barrel cert rotate``: keys and pins of this command, or of a node that is stopped."""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import re
from pathlib import Path

from barrel_p2p import AuthError, ConfigError
from barrel_p2p.auth.fingerprint import fingerprint, fingerprint_hex, fingerprint_words
from barrel_p2p.auth.keys import KeyStore, TrustStore
from barrel_p2p.cli.arguments import Parser
from barrel_p2p.cli.client import add_options
from barrel_p2p.cli.exits import FAILED, OK, Usage
from barrel_p2p.cli.identity import alive_name, home
from barrel_p2p.cli.unpin import unpin_on
from barrel_p2p.disk.directory import DataDir, DirectoryInUse
from barrel_p2p.net import certificate
from barrel_p2p.node import values
from barrel_p2p.term.node_name import validate_node_name

TEXTS = {
    "keys show": "Show the public key of this command (created on first use), or of the node that owns DIR.",
    "keys list": "List the pinned keys of other nodes: name, fingerprint and public key in hexadecimal.",
    "keys pin": "Trust a public key for a node. KEY is the line `public` that `barrel keys show` prints for that node.",
    "keys unpin": "Remove the pinned key of a node. In trust mode tofu, the next key that the node presents is pinned. "
    "Without --on or --data-dir, the pin is that of this command.",
    "keys export": "Print the pins as `barrel keys pin` commands, to run on another machine. With NODE, also print the "
    "key of the node that owns DIR.",
    "keys rotate": "Replace the key of the stopped node that owns DIR. The old key endorses the new one and is kept "
    "as a backup. In a running node, call node.rotate_identity().",
    "cert rotate": "Replace the TLS certificate of the stopped node that owns DIR. The old one is kept as a backup. "
    "In a running node, call node.rotate_cert().",
}
EXAMPLES = {
    "keys show": ("barrel keys show", "barrel keys show --data-dir data/bob@127.0.0.1"),
    "keys list": ("barrel keys list",),
    "keys pin": ("barrel keys pin bob@10.0.0.2 d56c938093251ffa63b7c431ebce77dc1c8aa9c1b482880e5bc1392a2ff52aef",),
    "keys unpin": (
        "barrel keys unpin bob@10.0.0.2",
        "barrel keys unpin bob@10.0.0.2 --on alice@10.0.0.1 --on carol@10.0.0.3 --as ops@10.0.0.9",
        "barrel keys unpin bob@10.0.0.2 --data-dir data/alice@10.0.0.1",
    ),
    "keys export": ("barrel keys export bob@10.0.0.2 --data-dir data/bob@10.0.0.2",),
    "keys rotate": ("barrel keys rotate bob@10.0.0.2 --data-dir data/bob@10.0.0.2",),
    "cert rotate": ("barrel cert rotate --data-dir data/bob@10.0.0.2",),
}


def parser(name: str) -> Parser:
    made = Parser(name, TEXTS[name], EXAMPLES[name])
    made.set_defaults(action=name)
    if name in ("keys pin", "keys unpin", "keys rotate"):
        made.add_argument("node", metavar="NODE", help="the node's name, such as bob@127.0.0.1")
    if name == "keys export":
        made.add_argument("node", metavar="NODE", nargs="?", help="the name of the node that owns DIR")
    if name == "keys pin":
        made.add_argument("key", metavar="KEY", help="the public key, 64 hexadecimal digits; not its fingerprint")
    if name in ("keys rotate", "cert rotate"):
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
        case "keys unpin" if arguments.on:
            if directory is not None:
                raise Usage("barrel keys unpin: use --on for a running node, or --data-dir for a stopped one")
            return asyncio.run(unpin_on(arguments.on, arguments))
        case "keys show":
            return _show(directory)
        case "keys list":
            for name, key in TrustStore(_keys(directory)).pins().items():
                print(f"{name}  {fingerprint(key)}  {key.hex()}")
            return OK
        case "keys export":
            return _export(directory, arguments.node)
    with _at_rest(directory):
        if directory is not None and arguments.action == "keys rotate":
            return _rotate(directory, arguments.node)
        if directory is not None and arguments.action == "cert rotate":
            made = certificate.rotate(directory / "quic")
            print(f"{directory / 'quic' / 'node.crt'} is new and expires on {made.not_after:%Y-%m-%d}")
            return OK
        return _change(TrustStore(_keys(directory)), arguments)


def _show(directory: Path | None) -> int:
    identity = KeyStore(_keys(directory)).load_or_create()
    if directory is None:
        print(f"name         {alive_name(identity.public_key)}@<address of this machine>")
    print(f"fingerprint  {identity.fingerprint}")
    print(f"hex          SHA256:{fingerprint_hex(identity.public_key)}  (the fingerprint as Erlang nodes log it)")
    print(f"words        {fingerprint_words(identity.public_key)}")
    print(f"public       {identity.public_key.hex()}")
    return OK


def _export(directory: Path | None, node: str | None) -> int:
    keys = _keys(directory)
    if node is not None:
        print(f"barrel keys pin {validate_node_name(node)} {KeyStore(keys).load_or_create().public_key.hex()}")
    for name, key in TrustStore(keys).pins().items():
        print(f"barrel keys pin {name} {key.hex()}")
    return OK


def _rotate(directory: Path, node: str) -> int:
    name = validate_node_name(node)
    store = KeyStore(_keys(directory))
    old = store.load_or_create()
    new = store.rotate(name)
    print(f"{name} has a new key, endorsed by the old one")
    print(f"old    {old.fingerprint}")
    print(f"new    {new.fingerprint}")
    print(f"words  {fingerprint_words(new.public_key)}")
    print("Python nodes accept the new key by themselves. On Erlang nodes, remove the pin of the old key.")
    return OK


def _change(trust: TrustStore, arguments: argparse.Namespace) -> int:
    if arguments.action == "keys unpin":
        forgotten = trust.unpin(arguments.node)
        print(f"{arguments.node} is unpinned" if forgotten else f"{arguments.node} was not pinned")
        return OK if forgotten else FAILED
    key = _public_key(arguments.key)
    try:
        trust.pin(arguments.node, key)
    except AuthError as error:
        raise Usage(f"barrel keys pin: {error} (barrel keys unpin {arguments.node})") from None
    print(f"{arguments.node} is pinned to {fingerprint(key)}")
    return OK


def _public_key(written: str) -> bytes:
    """Read a key. A pinned fingerprint would make the node look like an impostor."""
    advice = "give the line `public` that `barrel keys show` prints for that node"
    text = values.bare(written).lower()
    if text.startswith("sha256:"):
        raise Usage(f"barrel keys pin: this is the fingerprint of a key: {advice}")
    digits = re.sub(r"^0x|[\s:]", "", text)
    if not re.fullmatch("[0-9a-f]{64}", digits):
        raise Usage(f"barrel keys pin: the key is not a hexadecimal number of 64 digits: {advice}")
    key = bytes.fromhex(digits)
    if not _is_on_curve(key):
        raise Usage(f"barrel keys pin: this is no Ed25519 key, but perhaps its fingerprint: {advice}")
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
            "A node makes its key when it first starts"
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
