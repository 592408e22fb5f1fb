"""A file that people write has limits, and a path in a suggested command stays one word."""

import os
import subprocess
from pathlib import Path

import pytest

from barrel_p2p import ConfigError
from barrel_p2p.disk.text import MAX_TEXT_FILE, read_toml
from barrel_p2p.support.platform import permissions
from barrel_p2p.testing.scenario import from_mapping


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("zone = " + "[" * 5000 + "]" * 5000, "nested too deeply"),
        ("zone = " + "{a=" * 5000 + "1" + "}" * 5000, "nested too deeply"),
        ("lease_ms = " + "9" * 5000, "too many digits"),
        ("a" + ".a" * 50_000 + " = 1", "more than 16 parts"),
        ("[a" + ' . "b"' * 50_000 + "]", "more than 16 parts"),
        ("#" * (MAX_TEXT_FILE + 1), "more than 1 MiB"),
    ],
    ids=["lists", "tables", "digits", "dots", "quoted parts", "size"],
)
def test_a_file_beyond_a_limit_is_refused(tmp_path, text, error):
    (tmp_path / "node.toml").write_text(text)
    with pytest.raises(ConfigError, match=error):
        read_toml(tmp_path / "node.toml")


def test_a_long_line_of_addresses_is_no_long_name(tmp_path):
    peers = ", ".join(f'"node@10.0.0.{number}" = "a.b.c.example.org:9100"' for number in range(200))
    (tmp_path / "node.toml").write_text(f"peers = {{ {peers} }}")
    assert len(read_toml(tmp_path / "node.toml")["peers"]) == 200


@pytest.mark.unix("/dev/zero")
def test_a_file_without_an_end_is_refused():
    with pytest.raises(ConfigError, match="more than 1 MiB"):
        read_toml(Path("/dev/zero"))


@pytest.mark.parametrize(
    "more",
    [
        {"network": {"loss": 1.0}},
        {"network": {"loss": 1.0, "mode": "datagram"}, "services": True},
        {"duration": 1e18},
        {"duration": 10**400},
        {"duration": 600_000, "check_every": 0.001},
        {"broadcasts": [{"count": 10**9}]},
        {"fault": [{"kind": "churn", "share": 1e5}]},
        {"clocks": {"drift_ppm": -1e6}},
        {"malicious": {"per_minute": 1e12}},
    ],
    ids=str,
)
def test_a_scenario_that_would_never_end_is_refused(more):
    with pytest.raises(ConfigError, match="at most"):
        from_mapping({"name": "endless", **more})


@pytest.mark.unix("chmod")
@pytest.mark.parametrize("name", ["my shop;touch pasted;", "$(touch pasted)", "it's", "-R", "a\ntouch pasted"])
def test_a_suggested_command_repairs_its_file_and_does_nothing_else(tmp_path, monkeypatch, name):
    monkeypatch.chdir(tmp_path)
    path = Path(name)
    path.touch()
    path.chmod(0o644)
    subprocess.run(["sh", "-c", permissions.open_to_others(path).remedy], check=True)
    assert permissions.open_to_others(path) is None and os.listdir() == [name]
