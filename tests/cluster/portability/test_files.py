"""Permissions, locks and flushes mean the same on each system."""

from __future__ import annotations

import errno
import os
import sys
import threading
from pathlib import Path

import pytest

from barrel_p2p import ConfigError, Node
from barrel_p2p.auth.keys import KeyStore
from barrel_p2p.disk.directory import DataDir
from barrel_p2p.disk.files import flush_path, read_file, write_atomic
from barrel_p2p.support.platform import filesystem, permissions
from harness.cluster import Cluster


def open_to_everybody(path: Path) -> None:
    if sys.platform == "win32":
        import win32security

        descriptor = win32security.ConvertStringSecurityDescriptorToSecurityDescriptor("D:(A;OICI;FA;;;WD)", 1)
        win32security.SetFileSecurity(str(path), win32security.DACL_SECURITY_INFORMATION, descriptor)
    else:
        path.chmod(0o777)


async def test_keys_are_private_in_a_public_directory(cluster: Cluster) -> None:
    directory = cluster.directory / "alice"
    directory.mkdir()
    open_to_everybody(directory)
    await cluster.node("alice")
    assert permissions.open_to_others(directory)
    assert [permissions.open_to_others(key) for key in directory.rglob("*.key")] == [None] * 3


@pytest.mark.parametrize(("path", "text"), [("keys/node.key", "gives other users access"), ("keys", "may write")])
def test_an_exposed_key_is_refused(tmp_path: Path, path: str, text: str) -> None:
    store = KeyStore(tmp_path / "keys")
    store.load_or_create()
    open_to_everybody(tmp_path / path)
    with pytest.raises(ConfigError, match=f"{text}.* run {'icacls' if sys.platform == 'win32' else 'chmod'}"):
        store.load_or_create()


def test_a_locked_directory_names_its_holder(tmp_path: Path) -> None:
    with DataDir(tmp_path), pytest.raises(ConfigError, match=f"process {os.getpid()}"):
        DataDir(tmp_path).lock()
    DataDir(tmp_path).lock().release()


async def test_workers_take_different_slots_and_leave_no_endpoint(cluster: Cluster) -> None:
    options = cluster.options("web", slots=2)
    async with Node("web-{slot}@127.0.0.1", **options) as one, Node("web-{slot}@127.0.0.1", **options) as two:
        assert one.name != two.name
        assert await two.ping(one.name)
    assert not list(cluster.directory.glob("discovery/web*"))


def test_a_file_is_replaced_beside_a_reader(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.touch()
    threading.Timer(0.05, os.close, [filesystem.open_to_read(path)]).start()
    write_atomic(path, b"\n\r\n\x1a.")  # a descriptor in text mode would change these bytes
    assert read_file(path, 10) == path.read_bytes() == b"\n\r\n\x1a."


def test_no_flush_is_skipped_in_silence(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    write_atomic(tmp_path / "file", b"first")
    flush_path(tmp_path / "file")
    assert not caplog.messages

    def refuse(path: Path) -> int:
        raise OSError(errno.EINVAL, "Invalid argument")

    monkeypatch.setattr(filesystem, "open_to_flush", refuse)
    write_atomic(tmp_path / "file", b"second")
    write_atomic(tmp_path / "file", b"third")
    assert caplog.text.count("can't flush") == 1
