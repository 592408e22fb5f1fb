"""What the library creates is private, and takes nobody's place."""

import os

import pytest

from barrel_p2p import ConfigError
from barrel_p2p.auth.keys import KeyStore
from barrel_p2p.disk.files import make_directory
from barrel_p2p.net import certificate, reset_key

pytestmark = pytest.mark.unix("it needs modes and symbolic links")

MAKERS = {
    "identity": lambda directory: KeyStore(directory).load_or_create(),
    "certificate": certificate.load_or_create,
    "reset": lambda directory: reset_key.load_or_create(directory, b"seed"),
}


def test_the_parents_of_a_new_directory_are_private_whatever_the_umask(tmp_path):
    before = os.umask(0o002)
    try:
        make_directory(tmp_path / "share" / "barrel" / "keys")
    finally:
        os.umask(before)
    assert [path.stat().st_mode & 0o777 for path in tmp_path.rglob("*")] == [0o700] * 3


@pytest.mark.parametrize(
    ("kind", "name"),
    [
        ("identity", "node.key"),
        ("identity", "node.pub"),
        ("certificate", "node.key"),
        ("certificate", "node.crt"),
        ("reset", "reset.key"),
    ],
)
def test_no_key_replaces_a_dangling_link(tmp_path, kind, name):
    (tmp_path / name).symlink_to("/volume/secret")
    with pytest.raises(ConfigError, match="is a link to /volume/secret, which is missing"):
        MAKERS[kind](tmp_path)
    assert [path.is_symlink() for path in tmp_path.iterdir()] == [True]
