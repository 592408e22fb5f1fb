"""The frames of the Ed25519 exchange against bytes from real Erlang nodes."""

from __future__ import annotations

import hashlib
import json

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from barrel_p2p.auth.fingerprint import fingerprint, fingerprint_hex
from barrel_p2p.auth.wire import (
    Challenge,
    Fail,
    Hello,
    Ok,
    Party,
    Response,
    Role,
    decode,
    encode,
    old_signed_text,
    signed_text,
)
from barrel_p2p.net.byte_machine import Bad
from barrel_p2p.term.node_name import is_node_name
from barrel_p2p.term.types import Atom
from harness import paths

VECTORS = json.loads((paths.VECTORS / "auth.json").read_text())


@pytest.mark.parametrize("vector", VECTORS["frames"], ids=lambda v: v["node"])
def test_frames_are_the_erlang_librarys_bytes(vector: dict[str, str]) -> None:
    public, nonce = bytes.fromhex(vector["public_key"]), bytes.fromhex(vector["nonce"])
    binding, timestamp = bytes.fromhex(vector["binding_sha256"]), int(vector["timestamp_ms"])
    private = Ed25519PrivateKey.from_private_bytes(bytes.fromhex(vector["seed"]))
    text = old_signed_text(Challenge(nonce, timestamp), public, binding)
    assert text.hex() == vector["signed_message"]
    assert private.sign(text).hex() == vector["signature"]
    assert fingerprint_hex(public) == vector["fingerprint_sha256"]
    frames = {
        "hello": Hello(Atom(vector["node"]), public, version=2),
        "challenge": Challenge(nonce, timestamp),
        "response": Response(private.sign(text)),
        "ok": Ok(),
        "fail": Fail("key_mismatch"),
    }
    for name, frame in frames.items():
        assert encode(frame).hex() == vector[f"{name}_len_prefixed"]
        assert decode(bytes.fromhex(vector[name])) == frame


@pytest.mark.parametrize("vector", VECTORS["decode"], ids=lambda v: v["hex"][:24] or "empty")
def test_decoding_agrees_with_the_erlang_library(vector: dict[str, str]) -> None:
    frame, result = decode(bytes.fromhex(vector["hex"])), vector["result"]
    if result == "{error,{unsupported_version,3}}":  # The vectors are those of 0.1.0.
        result = "{hello, ...}"
    if not result.startswith("{error"):
        assert type(frame).__name__.lower() == result.strip("{").split(",")[0]
        return
    assert isinstance(frame, Bad)
    if "unsupported_version" in result:
        # The Erlang library checks the length before the version, unless the HELLO is incomplete.
        assert frame.reason == "unsupported_version"
    elif "invalid_node_name" in result:
        assert frame.reason == "bad_name"
    else:
        assert frame.reason == "malformed"


@pytest.mark.parametrize("vector", VECTORS["node_names"], ids=lambda v: v["name"])
def test_node_names_agree_with_the_erlang_library(vector: dict[str, object]) -> None:
    assert is_node_name(bytes.fromhex(str(vector["name"])).decode("latin-1")) is vector["ok"]


def test_version_3_has_the_erlang_librarys_bytes() -> None:
    """Its ``sign_transcript`` has made both signatures."""
    alice, bob = (Ed25519PrivateKey.from_private_bytes(bytes([number]) * 32) for number in (1, 2))
    dialer = Party(Atom("alice@127.0.0.1"), alice.public_key().public_bytes_raw(), bytes(range(32)))
    acceptor = Party(Atom("bob@127.0.0.1"), bob.public_key().public_bytes_raw(), bytes(range(32, 64)))
    binding = hashlib.sha256(b"certificate").digest()
    assert encode(Hello(dialer.name, dialer.public_key))[2:].hex() == (
        "0103000f616c696365403132372e302e302e318a88e3dd7409f195fd52db2d3cba5d72ca6709bf1d94121bf3748801b40f6f5c"
    )
    of_dialer, of_acceptor = (signed_text(role, dialer, acceptor, binding) for role in (Role.DIALER, Role.ACCEPTOR))
    assert of_dialer.hex() == (
        "62617272656c5f7032702d646973742d617574682d763301000f616c69636540"
        "3132372e302e302e31000d626f62403132372e302e302e318a88e3dd7409f195"
        "fd52db2d3cba5d72ca6709bf1d94121bf3748801b40f6f5c8139770ea87d175f"
        "56a35466c34c7ecccb8d8a91b4ee37a25df60f5b8fc9b3940001020304050607"
        "08090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f2021222324252627"
        "28292a2b2c2d2e2f303132333435363738393a3b3c3d3e3f03d66dd08835c1ca"
        "3f128cceacd1f31ac94163096b20f445ae84285bc0832d72"
    )
    assert alice.sign(of_dialer).hex() == (
        "b492eaffe53cfef8a0ab00b7d59ffff1deab16adfbc2126789b650ab5d73b67c"
        "06ab0f99ef9aa4c6b7331db69430ea4590b89f0896d413529ed833bee729770a"
    )
    assert bob.sign(of_acceptor).hex() == (
        "c1821fec37872c43ee6a748e8eb74e2f7c7e084f9772973eb9fa786028f563f6"
        "35af3c4020f224ca9a6617e2951af2cc97ba4ec7918626b64f85c5b612b27601"
    )


def test_published_example_of_version_2() -> None:
    private = Ed25519PrivateKey.from_private_bytes(bytes(range(32)))
    public = private.public_key().public_bytes_raw()
    text = old_signed_text(Challenge(b"\x11" * 32, 1700000000000), public, b"\x22" * 32)
    assert len(text) == 104
    assert private.sign(text).hex() == (
        "ec95fdd8106b55d1cda04a0a3c6d756f95a5e85ca04e564ef05de0b2def3a6c4"
        "b9a35b296c838c9e4b9a24c7f9251860e35b305bcf8a67f2ddf0e64541d3b509"
    )


def test_a_fail_reason_cant_draw_on_a_terminal() -> None:
    assert decode(b"\x05\x00\x03a\x1bb") == Fail("a?b")


def test_fingerprint_is_short_and_stable() -> None:
    assert fingerprint(bytes(32)) == "SHA256:Zmh6rfhivXdsj8GLjp+OIAiXFIVu4jOzkCpZHQ1fKSU"
