"""``barrel backup`` and ``barrel restore``: all saved data of a cluster, in one file."""

from __future__ import annotations

import argparse
import os
import stat
import sys
import time
from pathlib import Path
from typing import Any, Final, TextIO

from barrel_p2p import BarrelError, DecodeError
from barrel_p2p.cli.arguments import Parser
from barrel_p2p.cli.client import client_parser, open_client
from barrel_p2p.cli.exits import Usage
from barrel_p2p.cli.terms import show
from barrel_p2p.entities.admin.cluster import commands
from barrel_p2p.entities.admin.cluster.commands import Part, Progress
from barrel_p2p.entities.admin.files import Place
from barrel_p2p.entities.keys import term_of
from barrel_p2p.support.platform.shell import is_alias
from barrel_p2p.support.shown import printable
from barrel_p2p.term.codec import Codec

ACCESS: Final = """

NODE is any member. The command joins its cluster, and needs to be in the admin_nodes of each node that has entities,
persistent maps or reminders: start them with --admin-nodes ops@10.0.0.9, and run the command with --as ops@10.0.0.9.
All reminders wait while the command runs.

Exit status: 0 done, 1 it has failed{}, 2 wrong usage or a bad file, 3 no connection.
"""
TEXTS: Final = {
    "backup": "Write all kinds of entities, all persistent maps and the pending reminders to a file on this machine. "
    "Entities keep answering calls." + ACCESS.format(" or may lack data"),
    "restore": "Store a file of `barrel backup` in a cluster that runs the program. A key that has another state keeps "
    "it, unless --overwrite." + ACCESS.format(" or has skipped keys"),
}
OVERWRITE: Final = {
    "backup": "also replace a file that is not a backup of a cluster",
    "restore": "replace existing states, values and reminders",
}
NO_REMINDERS: Final = "that counts only node.reminders: the reminders of entities are part of their states"
TERMINAL_S: Final = 0.2  # The interval of the progress line on a terminal.
LOG_S: Final = 5.0  # and in a log
_UNITS: Final = {"kind": ("state", "states"), "map": ("entry", "entries"), "reminders": ("reminder", "reminders")}


def parser(name: str) -> Parser:
    made = client_parser(name, TEXTS[name], [f"barrel {name} bob@127.0.0.1 shop.backup"])
    made.set_defaults(command=name)
    made.add_argument("file", metavar="FILE", help="the backup, or - for a pipe. restore also reads gzip")
    made.add_argument("--overwrite", action="store_true", help=OVERWRITE[name])
    text = "leave out a kind or a map that the program no longer has; may be repeated"
    made.add_argument("--without", metavar="NAME", action="append", default=[], help=text)
    return made


async def run(arguments: argparse.Namespace) -> None:
    is_backup = arguments.command == "backup"
    file = place(arguments.file, f"barrel {arguments.command}", writes=is_backup)
    is_piped = is_backup and not isinstance(file, Path)
    report = Report("read" if is_backup else "restored", sys.stderr if is_piped else sys.stdout)
    work = commands.back_up if is_backup else commands.restore
    sys.set_int_max_str_digits(0)  # A key is printed whole.
    async with open_client(arguments, joins=True) as client:
        await client.node.join(client.target)
        admin = client.node.entities._admin
        try:
            await work(admin, client.target, file, report, overwrite=arguments.overwrite, without=arguments.without)
        finally:
            report.clear()
    report.require_nothing_skipped()
    report.say(f"the {arguments.command} is complete")


def place(word: str, command: str, *, writes: bool) -> Place:
    """The file or the pipe that an argument names."""
    pipe = sys.stdout if writes else sys.stdin
    if word != "-" and not _is_link_to(word, pipe):
        return Path(word)
    if pipe is None or pipe.isatty():
        raise Usage(f"{command}: {word} stands for a pipe or a redirection, not a terminal")
    if not writes:
        return pipe.buffer
    _require_backup_alone(pipe, command)
    return open(pipe.fileno(), "wb", closefd=False)


def _is_link_to(word: str, pipe: TextIO | None) -> bool:
    """Whether a path is a name of a standard stream, such as ``/dev/stdout``."""
    try:
        return is_alias(word) and pipe is not None and os.path.samestat(os.stat(word), os.fstat(pipe.fileno()))
    except (OSError, ValueError):
        return False


def _require_backup_alone(pipe: TextIO, command: str) -> None:
    """A backup among other bytes couldn't be restored."""
    output = os.fstat(pipe.fileno())
    if stat.S_ISREG(output.st_mode) and output.st_size:
        raise Usage(f"{command}: the output is a file that has content already. Use > in place of >>, or name a file")
    can_compare = output.st_ino and not stat.S_ISCHR(output.st_mode)  # Pipes of Windows have no numbers.
    if can_compare and sys.stderr is not None and os.path.samestat(output, os.fstat(sys.stderr.fileno())):
        raise Usage(f"{command}: its messages would go into the backup. Send the standard error elsewhere")


class Report(Progress):
    """Prints a line for each finished part to ``out``. Progress and skipped keys go to the standard error."""

    def __init__(self, verb: str, out: TextIO) -> None:
        self._verb = verb
        self._out = out
        self._is_terminal = sys.stderr is not None and sys.stderr.isatty()
        self._interval_s = TERMINAL_S if self._is_terminal else LOG_S
        self._shown_at = time.monotonic()
        self._width = 0  # of the progress line on the terminal
        self._skipped = 0
        self._skipped_before = 0  # in the finished parts
        self._expired = 0  # in the present part

    def waiting(self, running: int) -> None:
        self._show(f"waiting for {_counted(running, 'reminders')} to finish")

    def advanced(self, part: Part, done: int, total: int | None) -> None:
        self._show(f"{self._verb} {_share(done, total)} {_UNITS[part.what][1]}{_of(part)} so far")

    def releasing(self, part: Part, done: int, total: int | None) -> None:
        self._show(f"released the reminders of {_share(done, total)} keys{_of(part)} so far")

    def skipped(self, part: Part, key: bytes) -> None:
        self._skipped += 1
        self.clear()
        owner = {"kind": part.name, "map": f"the map {part.name}, key", "reminders": "the reminder"}[part.what]
        other = {"kind": "state", "map": "value", "reminders": "time or payload"}[part.what]
        text = f"skipped {owner} {show(_key(part, key), sys.maxsize)}: it has another {other}"
        print(printable(text), file=sys.stderr)

    def expired(self, part: Part, count: int) -> None:
        self._expired += count

    def finished(self, part: Part, copied: int, kept: int) -> None:
        same = kept - (self._skipped - self._skipped_before)
        self._skipped_before = self._skipped
        rest = f"; {same} {'was' if same == 1 else 'were'} there already" if same > 0 else ""
        rest += f"; {self._expired} had expired" if self._expired else ""
        self._expired = 0
        self.say(f"{self._verb} {_counted(copied, part.what)}{_of(part)}{rest}")
        if part.what == "reminders" and not (copied or kept) and self._is_terminal:  # Scripts read both streams.
            print(NO_REMINDERS, file=sys.stderr)

    def require_nothing_skipped(self) -> None:
        if self._skipped:
            keys = "1 key" if self._skipped == 1 else f"{self._skipped} keys"
            raise BarrelError(f"skipped {keys} of the backup, and restored the rest. Only --overwrite replaces them")

    def say(self, text: str) -> None:
        self.clear()
        print(printable(text), file=self._out, flush=True)

    def clear(self) -> None:
        if self._width:
            print(f"\r{'':{self._width}}\r", end="", file=sys.stderr, flush=True)
            self._width = 0

    def _show(self, text: str) -> None:
        if time.monotonic() - self._shown_at < self._interval_s:
            return
        self._shown_at = time.monotonic()
        self.clear()
        line = printable(text)
        self._width = len(line) if self._is_terminal else 0
        print(line, end="" if self._is_terminal else "\n", file=sys.stderr, flush=True)


def _key(part: Part, key: bytes) -> Any:
    try:
        return term_of(key) if part.what == "kind" else Codec().decode(key)
    except DecodeError:
        return key


def _counted(count: int, what: str) -> str:
    return f"{count} {_UNITS[what][count != 1]}"


def _share(done: int, total: int | None) -> str:
    return str(done) if total is None else f"{done} of {total}"


def _of(part: Part) -> str:
    return {"kind": f" of {part.name}", "map": f" of the map {part.name}", "reminders": ""}[part.what]
