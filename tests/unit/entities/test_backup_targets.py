"""Where a backup goes if its path is a link, a pipe or a device."""

import asyncio
import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from barrel_p2p import ConfigError
from barrel_p2p.disk.disk import LocalDisk
from barrel_p2p.entities.admin import files

pytestmark = pytest.mark.unix("links, named pipes and owners")

STRANGER = 54321  # the number of a user


async def write(path, content=b"new", *, fails=False):
    context = SimpleNamespace(disk=LocalDisk(path.parent / "data"), sleep=asyncio.sleep)
    async with files.writing(context, path, lambda head: head == b"old", "this", overwrite=False) as out:
        await out.run(out.file.write, content)
        if fails:
            raise ZeroDivisionError


@pytest.mark.parametrize("exists", [True, False])
async def test_a_chain_of_links_stays_and_its_target_is_replaced_at_once(tmp_path, exists):
    (tmp_path / "volume").mkdir()
    link, latest, target = tmp_path / "link", tmp_path / "volume" / "latest", tmp_path / "volume" / "monday"
    link.symlink_to("volume/latest")
    latest.symlink_to("monday")
    if exists:
        target.write_bytes(b"old")
        with pytest.raises(ZeroDivisionError):
            await write(link, fails=True)
        assert target.read_bytes() == b"old"
    await write(link)
    assert link.is_symlink() and latest.is_symlink() and target.read_bytes() == b"new"
    assert sorted(os.listdir(tmp_path / "volume")) == ["latest", "monday"]


async def test_a_link_spares_a_file_that_is_no_backup_and_a_loop_is_an_error(tmp_path):
    (tmp_path / "notes").write_bytes(b"notes")
    (tmp_path / "link").symlink_to("notes")
    (tmp_path / "loop").symlink_to("loop")
    with pytest.raises(ConfigError, match="is no backup"):
        await write(tmp_path / "link")
    with pytest.raises(ConfigError, match="symbolic links"):
        await write(tmp_path / "loop")


async def test_a_named_pipe_gets_the_backup_when_its_reader_comes(tmp_path):
    pipe, content = tmp_path / "pipe", os.urandom(300_000)  # more than a pipe holds
    os.mkfifo(pipe)
    writing = asyncio.create_task(write(pipe, content))
    await asyncio.sleep(0.02)
    assert await asyncio.to_thread(pipe.read_bytes) == content
    await writing
    assert pipe.is_fifo()


async def test_a_terminal_is_refused(tmp_path):
    ours, theirs = os.openpty()
    try:
        (tmp_path / "link").symlink_to(Path(os.ttyname(theirs)))
        with pytest.raises(ConfigError, match="is a terminal"):
            await write(tmp_path / "link")
    finally:
        os.close(ours)
        os.close(theirs)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("foreign", "named"), [("link", "link"), ("link", "outer"), ("file", "link"), ("pipe", "pipe")]
)
async def test_what_belongs_to_another_user_is_refused(tmp_path, as_root, foreign, named):
    (tmp_path / "file").write_bytes(b"old")
    (tmp_path / "link").symlink_to("file")
    (tmp_path / "outer").symlink_to("link")
    os.mkfifo(tmp_path / "pipe")
    os.lchown(tmp_path / foreign, STRANGER, -1)
    with pytest.raises(ConfigError, match=f"{foreign} belongs to"):
        await write(tmp_path / named)
    assert (tmp_path / "file").read_bytes() == b"old"
