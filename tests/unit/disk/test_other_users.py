"""Other users of the host can neither block a node nor get its keys."""

from __future__ import annotations

import asyncio
import fcntl
import grp
import multiprocessing
import os
import stat
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from barrel_p2p import Node
from barrel_p2p.auth.keys import KeyStore, TrustStore
from barrel_p2p.disk.directory import DataDir
from barrel_p2p.disk.files import write_atomic
from barrel_p2p.errors import ConfigError
from barrel_p2p.net import certificate, reset_key
from barrel_p2p.options import Options
from harness.net.discovery import new_discovery
from harness.volumes import give_to_fs_group

ALICE, MALLORY = 12_345, 23_456  # numbers of users without a name
ADDRESS = ("127.0.0.1", 17_001)
NAME = "alice@127.0.0.1"

needs_root = pytest.mark.usefixtures("as_root")


@contextmanager
def locked(path: Path) -> Iterator[None]:
    """A lock that another program holds. The lock belongs to the open file, so this process can play it."""
    handle = os.open(path, os.O_RDONLY)
    fcntl.flock(handle, fcntl.LOCK_EX)
    try:
        yield
    finally:
        os.close(handle)


@pytest.fixture
def shared() -> Iterator[Path]:
    """A directory like /tmp, in which every user may create files."""
    with tempfile.TemporaryDirectory() as name:
        os.chmod(name, 0o1777)
        yield Path(name)


def as_user(user: int, act: Callable[[], None], groups: tuple[int, ...] = ()) -> None:
    def child() -> None:
        os.setgroups(groups)
        os.setresgid(user, user, user)
        os.setresuid(user, user, user)
        act()

    process = multiprocessing.get_context("fork").Process(target=child)
    process.start()
    process.join(60)
    assert process.exitcode == 0


# --- the discovery directory ------------------------------------------------------------------------------------------


def test_a_named_pipe_blocks_nobody(tmp_path: Path) -> None:
    discovery = new_discovery(directory=tmp_path)
    path = tmp_path / f"{NAME}.endpoint"
    os.mkfifo(path)
    assert discovery._files is not None and "Not a regular file" in discovery._files.read(path)
    discovery.publish(NAME, ADDRESS)
    assert discovery._files.read(path) == ADDRESS


@pytest.mark.slow
@needs_root
def test_a_data_dir_is_enough_in_a_read_only_working_directory(shared: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def start(**options: str) -> None:
        async with Node(NAME, cookie="secret", **options):
            pass

    def alice() -> None:
        os.chdir(shared / "app")
        asyncio.run(start(data_dir="../alice"))
        assert "doesn't publish its port" in caplog.text
        with pytest.raises(ConfigError, match="choose another discovery_dir"):
            asyncio.run(start(data_dir="../alice", discovery_dir="chosen"))

    (shared / "app").mkdir(0o755)
    # This imports what a node needs. Alice may be unable to read the sources.
    asyncio.run(start(data_dir=f"{shared}/root", discovery_dir=f"{shared}/root"))
    as_user(ALICE, alice)


@pytest.mark.slow
def test_a_lock_on_the_directory_blocks_nobody(shared: Path) -> None:
    with locked(shared):
        write_atomic(shared / "file", b"content")
    assert (shared / "file").read_bytes() == b"content"


def test_a_reader_that_locks_the_file_of_a_killed_node_keeps_no_successor_out(tmp_path: Path) -> None:
    path = tmp_path / f"{NAME}.endpoint"
    path.write_text('{"127.0.0.1",9}.\n')
    with locked(path):
        new_discovery(directory=tmp_path).publish(NAME, ADDRESS)


@pytest.mark.slow
@needs_root
def test_a_name_that_another_user_locked_can_be_used(shared: Path, caplog: pytest.LogCaptureFixture) -> None:
    lock = shared / f"{NAME}.lock"
    lock.touch(0o666)
    os.chown(lock, MALLORY, MALLORY)
    with locked(lock):
        new_discovery(directory=shared).publish(NAME, ADDRESS)
    assert f"belongs to user {MALLORY}" in caplog.text


# --- the data directory -----------------------------------------------------------------------------------------------


@pytest.mark.slow
@needs_root
@pytest.mark.parametrize("use", [lambda path: DataDir(path).lock(), lambda path: KeyStore(path).load_or_create()])
def test_a_directory_of_another_user_is_refused(shared: Path, use: Callable[[Path], object]) -> None:
    trap = shared / "alice"
    trap.mkdir()
    os.chown(trap, MALLORY, MALLORY)
    trap.chmod(0o777)

    def alice() -> None:
        with pytest.raises(ConfigError, match=f"belongs to user {MALLORY}.*chown {ALICE} "):
            use(trap)

    as_user(ALICE, alice)
    assert list(trap.iterdir()) == []


@pytest.mark.slow
@needs_root
def test_a_volume_may_belong_to_root_and_root_may_use_any(shared: Path) -> None:
    volume = shared / "volume"
    volume.mkdir()
    volume.chmod(0o777)
    as_user(ALICE, lambda: DataDir(volume).lock().release())
    os.chown(volume, ALICE, ALICE)
    DataDir(volume).lock().release()


@pytest.mark.slow
@needs_root
def test_a_secret_of_root_may_be_readable_for_the_group_of_the_node(shared: Path) -> None:
    """Kubernetes mounts secrets so for containers with an ``fsGroup``."""
    secret, careless = shared / "secret", shared / "careless"
    for path, mode in ((secret, 0o440), (careless, 0o444)):
        path.write_text("from the file")
        os.chown(path, 0, ALICE)
        path.chmod(mode)

    def read() -> None:
        assert Options.of({"cookie_file": secret}).cookie == "from the file"
        with pytest.raises(ConfigError, match="gives other users access"):
            Options.of({"cookie_file": careless})

    as_user(ALICE, read)
    with pytest.raises(ConfigError, match="gives other users access"):
        Options.of({"cookie_file": secret})  # the user's own file


# --- the volume of a pod ----------------------------------------------------------------------------------------------

FS_GROUP = 34_567  # without a name


def modes(directory: Path) -> dict[Path, int]:
    return {path: path.stat().st_mode & 0o777 for path in (directory, *directory.rglob("*"))}


@pytest.fixture
def volume(shared: Path) -> Path:
    (shared / "volume").mkdir()
    return shared / "volume"


@pytest.mark.slow
@needs_root
@pytest.mark.parametrize("group", [ALICE, FS_GROUP])
def test_the_keys_are_private_again_after_each_mount(volume: Path, group: int) -> None:
    data = volume / "shop"

    def pod() -> None:
        store = KeyStore(data / "keys")
        store.load_or_create()
        store.rotate()
        TrustStore(data / "keys").pin(NAME, bytes(range(32)))
        certificate.load_or_create(data / "quic")
        reset_key.load_or_create(data / "quic", bytes(32))

    give_to_fs_group(volume, group)
    as_user(ALICE, pod, (group,))
    before = modes(data / "keys") | modes(data / "quic")
    give_to_fs_group(volume, group)
    as_user(ALICE, pod, (group,))
    assert (modes(data / "keys") | modes(data / "quic")).items() >= before.items()


@pytest.mark.slow
@needs_root
@pytest.mark.parametrize("fault", ["shared group", "not our group", "planted file", "no setgid", "public key"])
def test_keys_that_others_could_reach_are_not_repaired(volume: Path, fault: str) -> None:
    keys = volume / "keys"
    group = grp.getgrnam("daemon").gr_gid if fault == "shared group" else FS_GROUP
    give_to_fs_group(volume, group)
    as_user(ALICE, KeyStore(keys).load_or_create, (group,))
    if fault == "planted file":
        (keys / "endorsements").touch()
        os.chown(keys / "endorsements", MALLORY, MALLORY)
    if fault == "public key":
        (keys / "node.key").chmod(0o604)
    give_to_fs_group(volume, group)
    if fault == "no setgid":
        keys.chmod(0o770)
    volume.chmod(0o755)

    def pod() -> None:
        with pytest.raises(ConfigError, match="other users"):
            KeyStore(keys).load_or_create()

    as_user(ALICE, pod, () if fault == "not our group" else (group,))
    assert (keys / "node.key").stat().st_mode & stat.S_IRGRP
