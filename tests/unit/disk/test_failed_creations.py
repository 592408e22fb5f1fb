"""A creation that fails leaves nothing."""

import pytest

from barrel_p2p.cli.main import main
from barrel_p2p.disk.checkpoints import Checkpoints
from barrel_p2p.disk.formats import Format
from barrel_p2p.disk.store import Store
from barrel_p2p.errors import ConfigError
from barrel_p2p.net import certificate
from harness.volumes import full_disk

pytestmark = pytest.mark.unix("it fills the disk with RLIMIT_FSIZE")


@pytest.mark.parametrize("size", [0, 300], ids=["no room", "room for the key"])
def test_a_certificate(tmp_path, size):
    with full_disk(size), pytest.raises(ConfigError):
        certificate.load_or_create(tmp_path)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("size", [0, 5000])
def test_a_store(tmp_path, size):
    with full_disk(size), pytest.raises(ConfigError):
        Store.open(tmp_path / "m.db", Format("maps", 1), Checkpoints())
    assert not list(tmp_path.iterdir())


def test_a_cookie(tmp_path, capsys):
    with full_disk():
        assert main(["cookie", str(tmp_path / "secret")]) == 2
    assert "can't write" in capsys.readouterr().err and not list(tmp_path.iterdir())
