"""The advice of ``barrel doctor`` for each reason why a connection fails.

The keys are values of ``NotConnected.reason``, ``AuthError.reason`` and ``HandshakeError.reason``. The error's message
says what happened, so the advice does not repeat it. Texts can contain the placeholders of ``advise``.
"""

from __future__ import annotations

import re
from typing import Any

from msgspec import Struct

from barrel_p2p.support.platform.shell import quoted

HERE, THERE, EITHER, BETWEEN = "ours", "theirs", "one of the two sides", "the network, or the address"


class Advice(Struct, frozen=True):
    """The step that failed, whose fault that is, what to do, and commands that can be copied."""

    step: str
    whose: str
    what: str
    commands: tuple[str, ...] = ()


_UPGRADE = Advice("key", EITHER, "Upgrade the older node, and check that the port belongs to a barrel_p2p node.")
_OLD_OTP = Advice("flags", THERE, "Upgrade it: OTP 25 or newer is needed.")

TABLE: dict[str, Advice] = {
    # --- NotConnected
    "unknown_address": Advice(
        "address",
        HERE,
        "Pass a member of its cluster (--via), the discovery directory that it uses (--discovery-dir), or its address:",
        ("barrel doctor {node} --peers {node}=HOST:PORT",),
    ),
    "unreachable": Advice(
        "transport",
        THERE + ", or the address is old",
        "Start the node. If it is running, pass the address that it printed at start-up:",
        ("barrel doctor {node} --peers {node}=HOST:PORT",),
    ),
    "no_answer": Advice(
        "transport",
        BETWEEN,
        "Check that the machine is up, that the address is right, and that no firewall drops UDP to this port.",
    ),
    "alpn": Advice("transport", BETWEEN, "Another QUIC program answers at this address. Correct the port."),
    "transport": Advice(
        "transport",
        EITHER,
        "The program that answers does not speak our version of QUIC and TLS. Correct the port, or upgrade the older "
        "node.",
    ),
    "full": Advice("transport", THERE, "Too many of its connections are not authenticated yet. Try again in a moment."),
    "application": Advice("transport", THERE, "It closed the connection at once. Read its log."),
    "timeout": Advice("transport", BETWEEN, "It stopped answering. It is overloaded, or packets are lost. Try again."),
    # --- AuthError
    "key_mismatch": Advice(
        "key",
        "theirs if its key really changed; otherwise somebody else uses its name",
        "Ask its operator for the fingerprint, for example by phone. Only if it matches the presented one, remove the "
        "old pin:",
        ("barrel keys unpin {node}{ours}",),
    ),
    "rejected:key_mismatch": Advice(
        "key",
        "ours if our key really changed; theirs if its log reports a damaged pin; otherwise somebody else used our "
        "name there",
        "If our key was lost or replaced, or the pin is damaged, the operator of the other node removes the old "
        "pin. The first command is for a running node, and the second for a stopped one:",
        (
            "barrel keys unpin {own_name} --on {node} --as ONE_OF_ITS_ADMIN_NODES",
            "barrel keys unpin {own_name} --data-dir ITS_DATA_DIR",
        ),
    ),
    "untrusted_key": Advice(
        "key",
        HERE + " (strict mode or a cluster_secret): no key is pinned for it",
        "Give this command the node's secrets, such as --cluster-secret-file or --cookie-file: without any, it reaches "
        "only your own nodes that have none. In strict mode, ask its operator for the fingerprint. If it "
        "matches the presented one, pin the key:",
        ("barrel keys pin {node} {presented}{ours}",),
    ),
    "rejected:untrusted_key": Advice(
        "key",
        THERE + ": our key is not pinned there, and it has a cluster_secret, is in strict mode or has no room for pins",
        "If our key is pinned there under another name, pass that name with --as. "
        "If the cluster has a secret, add --cluster-secret-file. If the node has no secret, run this command as its "
        "user, with no secret either. Otherwise, its operator stops the node, pins our key "
        "and starts it again:",
        ("barrel keys pin {own_name} {own_key} --data-dir ITS_DATA_DIR",),
    ),
    "pins_full": Advice(
        "key",
        HERE + ": too many keys are pinned",
        "Forget nodes that are gone for good, and connect again:",
        ("barrel keys list", "barrel keys unpin NODE{ours}"),
    ),
    "name_too_long": Advice("key", THERE, "Give it a shorter name."),
    "pin_damaged": Advice(
        "key",
        HERE,
        "Restore the pin file from a backup. If you know that the presented fingerprint is right, remove the pin "
        "instead:",
        ("barrel keys unpin {node}{ours}",),
    ),
    "signature_invalid": Advice(
        "key",
        BETWEEN,
        "Look for a proxy that terminates TLS between the nodes. If there is none, treat this as an attack.",
    ),
    "own_key": Advice(
        "key",
        EITHER,
        "Both nodes have the same key, perhaps from a copied data directory. Give each node its own data directory.",
    ),
    "unexpected_auth_ok": Advice("key", EITHER, "Make the cookie_only_nodes of both nodes agree, or empty both lists."),
    "early_data": Advice("key", THERE, "It is not a barrel_p2p node, or a faulty one. Check the address."),
    "closed": Advice(
        "key",
        THERE + ": it refused without a reason, as Erlang nodes do",
        "Read its log. Usually the clocks differ by more than a minute, or it has another key pinned for our name.",
        ("barrel keys show",),
    ),
    "clock_skew": Advice(
        "clock", EITHER, "Set both clocks, preferably with NTP, and try again.", ("timedatectl status",)
    ),
    "late_response": Advice("key", THERE, "It is overloaded, or the network loses packets. Try again."),
    "unsupported_version": _UPGRADE,
    "malformed": _UPGRADE,
    "unexpected_message": _UPGRADE,
    "rejected": Advice("key", THERE, "Read its log."),
    # --- HandshakeError
    "name_mismatch": Advice(
        "name",
        "the address: it belongs to {answered}",
        "Correct the address (in peers, the discovery directory or DNS), or connect to {answered}.",
    ),
    "own_name": Advice("name", EITHER, "Both nodes have the same name. Rename one of them."),
    "bad_name": Advice("name", EITHER, "A node name is name@address, with letters, digits, '_', '.' and '-'."),
    "not_allowed": Advice(
        "name",
        THERE + ", or our name is in use there",
        "Another command or a live node with our name {own_name} is connected to it. End that one, or choose another "
        "name with --as. An Erlang node also refuses a name that is not on its list of allowed nodes.",
    ),
    "silent": Advice("name", THERE, "It stopped answering. It is overloaded, or not an Erlang node. Try again."),
    "nok": Advice("name", "nobody's", "Both nodes dialled at the same time. Try again."),
    "missing_flags": _OLD_OTP,
    "old_version": _OLD_OTP,
    "bad_cookie": Advice(
        "cookie",
        EITHER,
        "Give both nodes the same cookie: here with BARREL_COOKIE or a file, there with cookie= (Erlang: -setcookie).",
        ("BARREL_COOKIE=... barrel doctor {node}",),
    ),
    "incompatible_release": Advice(
        "release",
        "the side with the older release",
        "Upgrade the older side, one release at a time. To reach the node as it is, run this command from an "
        "installation of the node's release.",
    ),
    # --- once connected
    "no_pong": Advice("round trip", THERE, "It is overloaded, or its event loop is blocked. Read its log."),
}

_DOCTOR_TCP = "barrel doctor {node} --proto-dist {carrier}"
_NOT_PLAIN_TCP = Advice(
    "name",
    THERE,
    "Check what listens on this port. It is not an Erlang node, or it speaks another distribution. Both nodes "
    "need the same proto_dist.",
)

#: The reasons that mean something else over TCP.
TCP_TABLE: dict[str, Advice] = {
    # --- before the connection
    "unknown_host": Advice(
        "address",
        HERE,
        "Correct the address in the node's name, or make it resolve on this machine (DNS, /etc/hosts).",
    ),
    "no_own_epmd": Advice(
        "epmd",
        HERE,
        "This command connects as a node, and a node needs the epmd of its own machine. Start epmd, or add "
        "--start-epmd. If epmd listens on another port than 4369, pass it with ERL_EPMD_PORT or --epmd-port.",
        ("epmd -daemon",),
    ),
    "no_epmd_there": Advice(
        "epmd",
        THERE + ", or the network",
        "Run `epmd -names` on that machine. epmd starts with the first node (erl -name, erl -sname). Check that a "
        "firewall lets TCP to epmd's port through. If that port is not 4369, pass it:",
        (_DOCTOR_TCP + " --epmd-port PORT",),
    ),
    "not_in_epmd": Advice(
        "epmd",
        THERE + ": it is not running, or has another name",
        "Start it, or correct the name. epmd does not list a node that was started with another ERL_EPMD_PORT, or "
        "with -dist_listen false.",
    ),
    "name_form": Advice(
        "name",
        HERE,
        "Leave out --as, or pass a name of the same form as the node's: short, without a dot after the @ (erl "
        "-sname), or long, with a dot (erl -name).",
    ),
    # --- the connection
    "unreachable": Advice(
        "transport",
        THERE + ", or the port is old",
        "If epmd gave the port, the node listens on another address of its machine (inet_dist_use_interface), or has "
        "just stopped. If --peers gave it, correct it, or leave it out to ask epmd.",
        (_DOCTOR_TCP,),
    ),
    "no_answer": Advice(
        "transport",
        BETWEEN,
        "Check that the machine is up, and that no firewall drops TCP to this port. A node listens on any free port "
        "unless inet_dist_listen_min and inet_dist_listen_max limit the choice.",
    ),
    # --- the handshake
    "tls": Advice(
        "name",
        EITHER,
        "A node that was started with -proto_dist inet_tls needs --proto-dist inet_tls here, with --tls-cert-file, "
        "--tls-key-file and --tls-ca-file. Each side must trust the CA of the other side's certificate.",
    ),
    "silent": Advice("name", THERE, "Try again. If that does not help: " + _NOT_PLAIN_TCP.what),
    "malformed": _NOT_PLAIN_TCP,
    "unexpected_message": _NOT_PLAIN_TCP,
    "name_mismatch": Advice(
        "name",
        "ours: the node there is called {answered}",
        "Use exactly that name. If peers gives the address, check that it is right.",
        ("barrel doctor {answered} --proto-dist {carrier}",),
    ),
    "not_allowed": Advice(
        "name",
        THERE,
        "Read its log. Usually net_kernel:allow/1 was called there, and our name {own_name} is not on its list (--as "
        "gives this command a fixed name). Or it requires a distribution flag that we don't offer.",
    ),
    "bad_cookie": Advice(
        "cookie",
        EITHER,
        "Give both nodes the same cookie: here with --cookie, BARREL_COOKIE or a file; there with -setcookie, "
        "erlang:set_cookie/1, or the file .erlang.cookie in the home directory of its user.",
        ("BARREL_COOKIE=... " + _DOCTOR_TCP,),
    ),
}

_OTHER = Advice("name", THERE, "Read its log.")


def advise(reason: str, *, code: int = 0, waiting_for: str = "", over_tcp: bool = False, **values: Any) -> Advice:
    """Find the advice for a failed connection.

    Args:
        reason: The ``reason`` of the error.
        code: The QUIC error code of a NotConnected.
        waiting_for: The message that was due when the peer stopped answering (HandshakeError.details).
        over_tcp: Whether the carrier is ``inet_tcp`` or ``inet_tls``.
        values: For the placeholders of the table: node, own_name, own_key, presented, ours, answered, carrier.
    """
    if waiting_for == "ack":  # Erlang stops answering on a wrong cookie
        reason = "bad_cookie"
    elif waiting_for:
        reason = "silent"
    elif reason == "transport":
        reason = {0x178: "alpn", 0x02: "full"}.get(code, reason)
    found = TCP_TABLE.get(reason) if over_tcp else None
    found = found or TABLE.get(reason) or TABLE.get(reason.removeprefix("rejected:")) or _OTHER
    known = {
        "node": "NODE",
        "own_name": "OUR_NAME",
        "own_key": "HEX",
        "presented": "HEX",
        "ours": "",
        "answered": "NODE",
    }
    known["carrier"] = "inet_tcp"
    known |= {name: str(value) for name, value in values.items()}
    words = {name: value if name == "ours" else quoted(value) for name, value in known.items()}  # It has whole words.
    commands = tuple(command.format_map(words) for command in found.commands)
    return Advice(found.step, found.whose.format_map(known), found.what.format_map(known), commands)


def with_commands(message: str) -> str:
    """Rewrite an error of the library for the user of a command, who has no ``node.keys`` to call."""
    return re.sub(r"node\.keys\.(pin|unpin)\((?:'([^']+)')?[^)]*\)", _command_for, message)


def _command_for(call: re.Match[str]) -> str:
    action, node = map(quoted, call.groups("NODE"))
    return f"`barrel keys pin {node} KEY`" if action == "pin" else f"`barrel keys unpin {node}`"
