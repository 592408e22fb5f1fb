"""``barrel cookie``: make a secret that nobody can guess."""

from __future__ import annotations

import argparse
from pathlib import Path

from barrel_p2p.auth.user_secret import new_secret
from barrel_p2p.cli.arguments import Parser
from barrel_p2p.cli.exits import Usage
from barrel_p2p.support.platform import filesystem

TEXT = """\
Print a random secret, or write it into a new file that only you can read. It suits a cluster_secret, the token of the
dashboard, and the cookie of a cluster with Erlang nodes.

Don't invent a secret yourself. A node's peers get enough to try millions of guesses a second.
"""
EXAMPLES = ("barrel cookie cluster-secret", "barrel start bob@10.0.0.2 --cluster-secret-file cluster-secret")


def parser(name: str) -> Parser:
    made = Parser(name, TEXT, EXAMPLES)
    made.add_argument("file", metavar="FILE", nargs="?", help="write the secret into this new file")
    return made


def run(arguments: argparse.Namespace) -> None:
    cookie = new_secret()
    if arguments.file is None:
        print(cookie)
        return
    path = Path(arguments.file)
    try:
        handle = filesystem.create(path)
    except OSError as error:
        raise Usage(f"can't create {path}: {error.strerror}") from None
    try:
        with open(handle, "w") as file:
            file.write(f"{cookie}\n")
    except OSError as error:
        path.unlink(missing_ok=True)
        raise Usage(f"can't write {path}: {error.strerror}") from None
