"""``barrel cookie``: make a cookie that nobody can guess."""

from __future__ import annotations

import argparse
import secrets
from pathlib import Path

from barrel_p2p.cli.arguments import Parser
from barrel_p2p.cli.exits import Usage
from barrel_p2p.support.platform import filesystem

TEXT = """\
Print a random cookie for the nodes of a cluster, or write it into a new file that only you can read.

A short cookie can be guessed: Erlang's handshake gives a node's peer a digest of the cookie, and the peer can try
millions of words a second.
"""
EXAMPLES = ("barrel cookie shop.cookie", "barrel start bob@10.0.0.2 --cookie-file shop.cookie")
BYTES = 32


def parser(name: str) -> Parser:
    made = Parser(name, TEXT, EXAMPLES)
    made.add_argument("file", metavar="FILE", nargs="?", help="write the cookie into this new file")
    return made


def run(arguments: argparse.Namespace) -> None:
    cookie = secrets.token_hex(BYTES)  # letters and digits also suit erl -setcookie
    if arguments.file is None:
        print(cookie)
        return
    try:
        handle = filesystem.create(Path(arguments.file))
    except OSError as error:
        raise Usage(f"can't create {arguments.file}: {error.strerror}") from None
    with open(handle, "w") as file:
        file.write(f"{cookie}\n")
