"""Turns the examples in docstrings into highlighted Python for the API reference.

Docstrings mark an example by ``>>>``, or by ``::`` and an indented block, which ``help()`` shows well. Markdown needs a
fence, and would take ``>>>`` for nested quotations.
The path of a page in a docstring becomes a link. An attribute that is internal to the library gets no entry.
"""

from __future__ import annotations

import re
import textwrap
from pathlib import Path
from typing import Any

from griffe import Extension, Object

DOCS = Path(__file__).parent
INTERNAL = "Internal to the library."
PAGE = re.compile(r"``docs/\s*(\S+?\.md)``")
EXAMPLE = re.compile(r"^(?P<text>.*?)(?P<colons>::)[ ]*\n\n(?P<code>(?:    .*(?:\n|\Z)|[ ]*\n)+)", re.MULTILINE)
SESSION = re.compile(r"^>>> .*(?:\n.+)*", re.MULTILINE)


class Examples(Extension):
    """An extension of griffe, which reads the source for mkdocstrings."""

    def on_instance(self, *, obj: Object, **_: Any) -> None:
        if obj.is_attribute and obj.docstring is not None and obj.docstring.value.startswith(INTERNAL):
            obj.docstring = None  # The reference leaves out what has no docstring.
        if obj.docstring is not None:
            text = SESSION.sub(r"```pycon\n\g<0>\n```", obj.docstring.value)
            text = EXAMPLE.sub(fenced, text)
            obj.docstring.value = PAGE.sub(link, text)


def link(found: re.Match[str]) -> str:
    """A link to another page, from a page in ``docs/api``."""
    title = re.search(r"^# (.*)", (DOCS / found[1]).read_text(), re.MULTILINE)
    return f"[{title[1] if title else found[1]}](../{found[1]})"


def fenced(found: re.Match[str]) -> str:
    text = f"{found['text']}:\n\n" if found["text"].strip() else ""
    return f"{text}```python\n{textwrap.dedent(found['code']).strip()}\n```\n\n"
