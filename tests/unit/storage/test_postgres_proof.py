"""A URL that demands a proven server makes the driver verify the server's certificate."""

import ssl

import pytest

from barrel_p2p.storage.postgres.parameters import for_driver

PATHS = ssl.get_default_verify_paths()
SYSTEM = {"sslmode": "verify-full", "sslrootcert": PATHS.cafile or PATHS.openssl_cafile}


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    for variable in ("PGSSLROOTCERT", "PGCHANNELBINDING"):
        monkeypatch.delenv(variable, raising=False)
    return tmp_path


@pytest.mark.parametrize("mode", [{}, {"sslmode": "disable"}, {"sslmode": "require"}, {"sslmode": "verify-ca"}])
@pytest.mark.parametrize(
    ("name", "variable", "value"),
    [("channel_binding", "PGCHANNELBINDING", "require"), ("sslrootcert", "PGSSLROOTCERT", "system")],
)
def test_a_demand_wins_over_a_weaker_mode(mode, name, variable, value, monkeypatch):
    assert for_driver(mode) == mode
    assert for_driver({**mode, name: value}) == SYSTEM
    monkeypatch.setenv(variable, value)
    assert for_driver(mode) == SYSTEM


def test_the_cas_of_the_user_come_before_those_of_the_system(home):
    demand = {"channel_binding": "require"}
    assert for_driver({**demand, "sslrootcert": "ca.pem"}) == {"sslmode": "verify-full", "sslrootcert": "ca.pem"}
    (home / ".postgresql").mkdir()
    (home / ".postgresql" / "root.crt").touch()
    assert for_driver(demand) == {"sslmode": "verify-full"}
