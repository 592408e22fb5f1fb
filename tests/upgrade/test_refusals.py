"""The refusals of a host mean the same to a caller of the other release, whether or not they have a code."""

import pytest

from harness.waiting import block_until
from upgrade.releases import TODAY
from upgrade.running import Program, addresses

NAMES = [HOST, CALLER] = ["host@127.0.0.1", "caller@127.0.0.1"]
MAX_MESSAGE = 1 << 18


@pytest.mark.parametrize("old", NAMES)
def test_a_caller_understands_each_refusal_of_its_host(tmp_path, last_release, old):
    peers = addresses(NAMES)

    def start(name, **options):
        release = last_release if name == old else TODAY
        options |= {"listen_port": peers[name][1], "peers": peers, "contact_nodes": [HOST]}
        return Program(release, "refusals.py", tmp_path, name, **options)

    with start(HOST) as host, start(CALLER, max_message=MAX_MESSAGE) as caller:
        host.ask("host")
        kind, reason, text = caller.ask("reuse_id")
        assert (kind, reason) == ("Refused", "request_id_reused")
        assert "'once' with other arguments" in text

        kind, _, text = caller.ask("ask_for", MAX_MESSAGE)
        assert kind == "CallError"
        assert text.startswith("the request was handled, but the reply was not sent")

        host.ask("fill", 600_000)
        block_until(lambda: "has no room for another reply" in caller.ask("ask_briefly", 600_000)[2], 60)
