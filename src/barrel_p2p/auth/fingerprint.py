"""How people see a public key, and how the trust store judges one."""

from __future__ import annotations

import base64
import hashlib
from typing import Literal

from msgspec import Struct

COUNT = 16  # words of 8 bits each: an impostor would need 2**128 attempts to find a key with the same words


def fingerprint(public_key: bytes) -> str:
    """Shorten an Ed25519 public key as ssh does: ``SHA256:`` and 43 characters of base64.

    Example: ``fingerprint(node.keys.public_key)``

    Args:
        public_key: The 32 raw bytes. The hash covers only them, as in the Erlang library. ``ssh-keygen -l`` wraps the
            key before it hashes, so it shows another value.
    """
    return "SHA256:" + base64.b64encode(hashlib.sha256(public_key).digest()).decode("ascii").rstrip("=")


def fingerprint_hex(public_key: bytes) -> str:
    """Return the same hash as 64 hexadecimal digits, the form that Erlang nodes log."""
    return hashlib.sha256(public_key).hexdigest()


def fingerprint_words(public_key: bytes) -> str:
    """Return the first half of the fingerprint as 16 words, for people who compare keys on the phone.

    Example: ``fingerprint_words(node.keys.public_key)``
    """
    return " ".join(WORDS[byte] for byte in hashlib.sha256(public_key).digest()[:COUNT])


class PinVerdict(Struct, frozen=True):
    """The trust store's judgement of a key that a node presents.

    =============  ===================================================================================
    ``accept``     This key is pinned for the name, or the name is that of a client and contains its fingerprint.
    ``new``        Nothing is pinned and the mode is tofu. Accept the key, and pin it once the link is up.
    ``untrusted``  Nothing is pinned, and the mode is strict.
    ``full``       Nothing is pinned, and the store has no room for another pin.
    ``too_long``   Nothing is pinned, and no file can have this name.
    ``mismatch``   Another key is pinned. ``pinned`` holds it, for messages.
    ``damaged``    The pin file of the name can't be read. Don't accept the key, and don't replace the file.
    ``stolen``     The name is that of a client with another key.
    =============  ===================================================================================
    """

    word: Literal["accept", "new", "untrusted", "full", "too_long", "mismatch", "damaged", "stolen"]
    pinned: bytes | None = None


# No two words share their first three letters, so a listener who heard half of one still picks the right one.
_TEXT = """
abbey acorn actor adobe agent album alley amber ankle apple april arrow atlas attic bacon badge bagel baker
banjo barn basil beach bench berry bike birch bison bloom boat bone book bowl bread brick brush bugle bulb cabin
cake camel canal cedar cello chair cider clay clock coal cobra coin comet coral crow cube cup daisy dance dawn
deer denim desk diary disk ditch diver door dove drum duck dune dust eagle earth easel echo egg elbow elder elk
ember envoy equal fable farm fence fern field finch fire fish flag flute foam fog fox frame frost fruit fudge
gate gecko ghost giant glass globe goat gold goose grape gull gym habit hat hawk hazel heart hedge heron hill
hinge hippo hobby holly honey hook horse hotel house hub human husky ice igloo inch ink iris iron ivory ivy jade
jelly jewel joke judge juice kayak key kiosk kiwi knee koala label lake lamp lark lava lawn leaf ledge lemon
lens lily lime linen lion lotus lunch lynx lyric mango maple mask medal melon metal mica mill mint moat model
mole moon moss motor mouse mule nest night noble north note novel nurse nut nylon oak oasis oat ocean olive
onion opal opera orbit otter oval oven owl paint palm panda paper pasta peach piano pine pizza plum poem polar
pond poppy prism quail queen raft rain reef rice roof rope rose ruby rug sail sand seal seed ship sled snow soap
sofa soup sun swan tent twig vase vine wolf wood yard zero zinc zoo
"""

WORDS = tuple(_TEXT.split())
