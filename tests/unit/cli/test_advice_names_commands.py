"""The user of a command has no node whose functions they could call."""

from types import SimpleNamespace

import pytest

from barrel_p2p import Atom
from barrel_p2p.auth.exchange import CLOSES, pin_fault
from barrel_p2p.cli.advice import TABLE, TCP_TABLE, with_commands


def fault(word):
    return pin_fault(SimpleNamespace(word=word, pinned=None), Atom("bob@10.0.0.2"), bytes(32))[1]


@pytest.mark.parametrize(
    ("word", "command"),
    [
        ("unknown", "pin bob@10.0.0.2 KEY"),
        ("mismatch", "unpin bob@10.0.0.2"),
        ("damaged", "unpin bob@10.0.0.2"),
        ("full", "unpin NODE"),
    ],
)
def test_a_fault_of_a_pin_names_the_command_that_fixes_it(word, command):
    text = with_commands(fault(word))
    assert f"`barrel keys {command}`" in text
    assert "node.keys" not in text


def test_no_other_advice_names_a_function():
    texts = [*map(with_commands, CLOSES.values()), *(each.what for each in [*TABLE.values(), *TCP_TABLE.values()])]
    assert [text for text in texts if "node.keys" in text] == []
