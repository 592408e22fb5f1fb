"""The argument parser that all commands share."""

from __future__ import annotations

import argparse
import difflib
import os
import shutil
import textwrap
from collections.abc import Callable, Sequence
from typing import Any, NoReturn

from barrel_p2p.cli.exits import Usage
from barrel_p2p.node.config import SETTINGS, Given, config_file, gather
from barrel_p2p.node.config.settings import Setting
from barrel_p2p.node.config.values import NONE
from barrel_p2p.options import HIDDEN, SECRETS, shown_value
from barrel_p2p.term.node_name import is_node_name

_SETTING = "setting:"  # in front of an option's name among the parsed arguments


class Parser(argparse.ArgumentParser):
    """The arguments of one command.

    Args:
        name: The command, ``"ping"``.
        text: Paragraphs for its help.
        examples: Lines to copy.
    """

    def __init__(self, name: str, text: str, examples: Sequence[str]) -> None:
        super().__init__(
            prog=f"barrel {name}",
            description=text,
            epilog="\n".join(["examples:", *(f"  {line}" for line in examples)]),
            formatter_class=_Formatter,
            allow_abbrev=False,
        )
        self._undescribed: list[tuple[argparse.Action, Setting]] = []

    def add_settings(self, wanted: Callable[[str], bool], **texts: str) -> None:
        """Add ``--config`` and the node's options that ``wanted`` picks by name; ``texts`` replaces some help texts."""
        group = self.add_argument_group("node options, also read from a TOML file and from BARREL_... variables")
        group.add_argument("--config", metavar="FILE", help="Read options from this TOML file (BARREL_CONFIG).")
        for setting in SETTINGS:
            if wanted(setting.name):
                self._add_setting(group, setting, texts.get(setting.name))

    def _add_setting(self, group: Any, setting: Setting, text: str | None) -> None:
        details: dict[str, Any] = {"dest": _SETTING + setting.name, "help": text}
        if setting.kind.is_flag:
            added = group.add_argument(setting.argument, action="store_const", const="true", **details)
            no = setting.argument.replace("--", "--no-", 1)
            group.add_argument(no, action="store_const", const="false", dest=details["dest"], help=argparse.SUPPRESS)
        else:
            action = "append" if setting.kind.is_many else "store"
            added = group.add_argument(setting.argument, action=action, metavar=setting.kind.metavar, **details)
        if text is None:
            self._undescribed.append((added, setting))

    def format_help(self) -> str:
        """Describe the settings only now, because that would add a tenth to the time of each command."""
        for action, setting in self._undescribed:
            action.help = _help(setting)
        return super().format_help()

    def read(self, words: list[str]) -> argparse.Namespace:
        """Parse ``words``. Options may stand between the other words. Raises Usage."""
        arguments, unknown = self.parse_known_intermixed_args(words)
        names = [vars(arguments).get(place) for place in ("name", "node", "own_name")]
        strays = [word for word in names if isinstance(word, str) and not is_node_name(word)] + unknown[:1]
        if any(_may_be_secret(word, words) for word in strays) and not "".join(unknown[:1]).startswith("--"):
            raise Usage(
                f"{self.prog} can't use one word, which is {HIDDEN}. A node's name has the form name@address, "
                "and a secret with spaces needs quotes"
            )
        if unknown:
            known = [option for action in self._actions for option in action.option_strings]
            word = unknown[0].partition("=")[0]
            near = difflib.get_close_matches(word, known, n=1)
            hint = f"did you mean {near[0]}?" if near else f"`{self.prog} --help` lists the arguments"
            raise Usage(f"{self.prog} does not know {word!r}: {hint}")
        return arguments

    def error(self, message: str) -> NoReturn:
        raise Usage(f"{self.prog}: {message} (`{self.prog} --help` shows examples)")


def given(arguments: argparse.Namespace) -> dict[str, Given]:
    """The node's options from the file, the environment and the arguments; see ``node.config.gather``."""
    texts = {
        name.removeprefix(_SETTING): value if isinstance(value, list) else [value]
        for name, value in vars(arguments).items()
        if name.startswith(_SETTING) and value is not None
    }
    file = config_file(arguments.config or None, os.environ)
    return gather(file=file, environ=os.environ, arguments=texts)


def _may_be_secret(word: str, words: list[str]) -> bool:
    """Whether a word looks like a secret, or follows one: the shell splits a secret with spaces."""
    flags = {setting.argument for setting in SETTINGS if setting.name in SECRETS}
    after = [at + (1 if "=" in flag else 2) for at, flag in enumerate(words) if flag.partition("=")[0] in flags]
    return shown_value(word) == HIDDEN or any(words[at : at + 1] == [word] for at in after)


class _Formatter(argparse.HelpFormatter):
    def __init__(self, prog: str) -> None:
        columns = shutil.get_terminal_size((112, 24)).columns
        super().__init__(f"{prog} [OPTIONS]", max_help_position=32, width=min(110, max(60, columns - 2)))

    def add_usage(self, usage: Any, actions: Any, groups: Any, prefix: Any = None) -> None:
        """Show only what is required in the usage line: ``start`` has some fifty options."""
        shown = [action for action in actions if action.required or not action.option_strings]
        super().add_usage(usage, shown, groups, prefix)

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        """Fill each paragraph, but keep the lines of the examples."""
        return "\n\n".join(
            part if "\n  " in part else textwrap.fill(part, width, break_on_hyphens=False)
            for part in text.strip().split("\n\n")
        )


def _help(setting: Setting) -> str:
    text = setting.text("").replace("%", "%%")
    return f"{text} Default: {setting.default_text}." if setting.default_text not in ("", NONE) else text
