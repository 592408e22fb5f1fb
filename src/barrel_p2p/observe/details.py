"""Shortens the text of an error to one line for an operator. Advice that only a programmer can follow is removed."""

from __future__ import annotations

import re
from typing import Final

from barrel_p2p.support.cuts import cut_text

#: What ``repr`` escapes although it belongs to words and emoji: joiners, marks of direction, and the tags of flags.
_ESCAPED_LETTER: Final = re.compile(r"\\\\|\\(?:u(200[c-f])|U(000e00[2-7][0-9a-f]))")
#: Where an error was raised, as ``error_text`` and ``reason_text`` end.
_PLACE: Final = re.compile(r" \([^()]{1,60}:\d+ in [^()]{1,60}\)$")
#: The advice in the library's errors that only a programmer can follow. A program's own error may quote them.
_FOR_PROGRAMMERS: Final = (
    r"\. To wait longer, pass timeout=SECONDS(?: to at\(\), ref\(\) or call\(\))?",
    r"\. If callers should catch this error, raise barrel_p2p\.Refused in the method instead",
    r": call node\.entities\.register\(ItsClass\) on one, or on its quorum(?:\. If you have,.*? contact_nodes)?",
    r", unless it has the option concurrent_reminders",
)
#: This can lose states. The row of a missing host gives that advice, once the host has had time to return.
_FORGET_HOST: Final = r"\. If their disks are gone for good, run: barrel entities forget-host \S+ [\w.-]+"
_ADVICE: Final = re.compile("|".join((*_FOR_PROGRAMMERS, _FORGET_HOST)))


def detail_text(text: str, limit: int) -> str:
    """At most ``limit`` characters. A cut spares the file and the line."""
    text = _ADVICE.sub("", readable(text))
    place = _PLACE.search(text)
    if place is None or len(place[0]) > limit // 2:
        return cut_text(text, limit)
    return cut_text(text[: place.start()], limit - len(place[0])) + place[0]


def readable(text: str) -> str:
    def letter(escape: re.Match[str]) -> str:
        return chr(int(escape[escape.lastindex], 16)) if escape.lastindex else escape[0]

    return _ESCAPED_LETTER.sub(letter, text)
