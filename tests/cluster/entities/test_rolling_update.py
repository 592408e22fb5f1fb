"""A program gives its classes new fields, one host at a time and under load, and is rolled back in the same way."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from upgrade.releases import TODAY
from upgrade.running import Program, addresses

pytestmark = pytest.mark.slow

HOSTS = ["one@127.0.0.1", "two@127.0.0.1", "three@127.0.0.1"]
CALLERS = {"old@127.0.0.1": 1, "new@127.0.0.1": 2}


@pytest.mark.costly
def test_an_update_and_its_rollback_lose_no_call_and_no_field(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)  # else compiling takes half the time of the test
    monkeypatch.setenv("PYTHONPYCACHEPREFIX", str(tmp_path / "bytecode"))
    peers = addresses([*HOSTS, *CALLERS])
    with ExitStack() as stack:

        def start(name, version):
            options = {"listen_port": peers[name][1], "peers": peers, "contact_nodes": HOSTS, "admin_nodes": [*CALLERS]}
            program = stack.enter_context(Program(TODAY, "accounts.py", tmp_path, name, version=version, **options))
            if name in HOSTS:
                program.ask("host")
            return program

        def deploy(version):
            for name in HOSTS:
                hosts[name].stop()
                hosts[name] = start(name, version)
                hosts[name].ask("ready")
                assert old.ask("round") == new.ask("round") == []

        with ThreadPoolExecutor() as pool:
            *started, old, new = pool.map(start, [*HOSTS, *CALLERS], [1, 1, 1, *CALLERS.values()])
        hosts = dict(zip(HOSTS, started, strict=True))
        for program in (*hosts.values(), old, new):
            program.ask("ready")
        old.ask("begin")
        new.ask("begin")
        assert old.ask("round") == new.ask("round") == []

        deploy(2)
        new.ask("pay")
        deploy(1)

        (old_faults, old_visits), (new_faults, new_visits) = old.ask("end"), new.ask("end")
        assert old_faults == new_faults == []
        assert new.ask("states") == [
            [a + b + 1, "PAID", ["payer"]] for a, b in zip(old_visits, new_visits, strict=True)
        ]
