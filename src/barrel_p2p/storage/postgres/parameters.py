"""The parameters that libpq takes from a URL, and asyncpg doesn't know.

asyncpg sends each unknown parameter to the server as a setting, and the server refuses those of libpq. So they are
translated, dropped or refused here. All other parameters stay as they are, such as ``sslmode`` and ``search_path``.
See "Parameter Key Words" in the manual of libpq.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import Final

from barrel_p2p.storage.postgres import system_roots

# These only tune a connection. The store has its own name, encoding and timeouts, and only one server accepts writes.
_IGNORED: Final = (
    *("keepalives", "keepalives_idle", "keepalives_interval", "keepalives_count", "tcp_user_timeout"),
    *("application_name", "fallback_application_name", "client_encoding"),
    *("load_balance_hosts", "max_protocol_version", "sslcompression"),
)
# The driver can honour only these values. The others mostly demand a protection, so they must not be ignored.
_LIMITED: Final[Mapping[str, tuple[str, ...]]] = {
    "channel_binding": ("disable", "prefer", "require"),  # see ``for_driver``
    "gssdelegation": ("0",),
    "gssencmode": ("disable", "prefer"),
    "min_protocol_version": ("3.0",),
    "requiressl": ("0", "1"),
    "ssl": ("true",),
    "sslcertmode": ("allow",),
    "sslsni": ("1",),
    **dict.fromkeys(("require_auth", "requirepeer", "sslcrldir", "sslkeylogfile"), ()),
    **dict.fromkeys(("oauth_client_id", "oauth_client_secret", "oauth_issuer", "oauth_scope"), ()),
    **dict.fromkeys(("scram_client_key", "scram_server_key"), ()),
}
_ENCRYPTED: Final = ("require", "verify-ca", "verify-full")


def refusal(given: Mapping[str, str], *, has_host: bool) -> str | None:
    """Name a parameter that can't be honoured. No value is quoted, because it may be a secret."""
    for name, allowed in _LIMITED.items():
        if name not in given or given[name] in allowed:
            continue
        advice = f", or set it to {' or '.join(allowed)}" if allowed else ""
        return f"has the parameter {name} with a value that asyncpg can't honour. Remove it{advice}"
    if not re.fullmatch(r"\s*[-+]?[0-9]{1,9}\s*", given.get("connect_timeout", "0")):
        return "has a connect_timeout that is not a whole number of seconds"
    if "hostaddr" in given and (has_host or "host" in given):
        return "has both a host and the parameter hostaddr, which asyncpg can't honour. Remove one of them"
    if given.get("replication", "").lower() in ("database", "true", "on", "yes", "1"):
        return "has the parameter replication, but the store needs an ordinary connection. Remove it"
    return None


def timeout_of(given: Mapping[str, str]) -> float | None:
    """The seconds for one connection. libpq takes 1 as 2. Its 0 means for ever, which would prevent a failover."""
    seconds = int(given.get("connect_timeout", "0"))
    return max(seconds, 2) if seconds > 0 else None


def for_driver(given: Mapping[str, str]) -> dict[str, str]:
    kept = {name: value for name, value in given.items() if name not in (*_IGNORED, *_LIMITED, "connect_timeout")}
    if "hostaddr" in kept:
        addresses = kept.pop("hostaddr").split(",")
        kept["host"] = ",".join(f"[{address}]" if ":" in address else address for address in addresses)
    if ("ssl" in given or given.get("requiressl") == "1") and kept.get("sslmode") not in _ENCRYPTED:
        kept["sslmode"] = "require"
    if _roots(given) == "system" or _demands_binding(given):
        # Both demand a proven server. asyncpg can't bind channels, so only the certificate can be that proof.
        kept["sslmode"] = "verify-full"
    if trusts_system(given):
        kept["sslrootcert"] = system_roots.first_file()  # asyncpg would look for a file called "system"
    return kept


def trusts_system(given: Mapping[str, str]) -> bool:
    """Whether the authorities of the system prove the server."""
    roots = _roots(given)
    return roots == "system" or (roots is None and _demands_binding(given) and not _has_own_roots())


def _roots(given: Mapping[str, str]) -> str | None:
    return given.get("sslrootcert", os.environ.get("PGSSLROOTCERT"))


def _demands_binding(given: Mapping[str, str]) -> bool:
    return given.get("channel_binding", os.environ.get("PGCHANNELBINDING")) == "require"


def _has_own_roots() -> bool:
    """Whether the user has the file of CAs that libpq and asyncpg read by default."""
    return os.path.exists(os.path.expanduser("~/.postgresql/root.crt"))
