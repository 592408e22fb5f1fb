"""``sslrootcert=system`` trusts what OpenSSL trusts. A listener plays a database up to the end of the handshake."""

import asyncio
import contextlib
import hashlib
import os
import shutil
import ssl

import pytest

from barrel_p2p.storage.postgres.address import Address
from barrel_p2p.storage.postgres.session import Session
from harness.net.authority import Authority

pytestmark = pytest.mark.slow


def install(authority, name, directory):
    """As ``openssl rehash`` does, for a subject that has only a short common name in lower case."""
    value = b"\x06\x03\x55\x04\x03\x0c" + bytes([len(name)]) + name.encode()
    subject = b"\x31" + bytes([len(value) + 2]) + b"\x30" + bytes([len(value)]) + value
    directory.mkdir()
    shutil.copy(authority.file, directory / f"{hashlib.sha1(subject).digest()[3::-1].hex()}.0")


async def logs_in(issued, query):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(issued["tls_cert_file"], issued["tls_key_file"])
    logins = []

    async def database(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
            await reader.readexactly(8)
            writer.write(b"S")
            await writer.start_tls(context)
            logins.append(await reader.readexactly(8))

    with contextlib.closing(await asyncio.start_server(database, "127.0.0.1", 0)) as server:
        port = server.sockets[0].getsockname()[1]
        await Session(Address(f"postgresql://shop@127.0.0.1:{port}/shop?connect_timeout=60&{query}")).open()
    return bool(logins)


@pytest.mark.parametrize("demand", ["sslrootcert=system", "channel_binding=require"])
@pytest.mark.parametrize("has_file", [False, True])
async def test_the_file_and_the_directories_of_the_system_count(tmp_path, monkeypatch, demand, has_file):
    first, second, in_file, stranger = (Authority(tmp_path, name) for name in ("first", "second", "file", "stranger"))
    install(first, "first", tmp_path / "one")
    install(second, "second", tmp_path / "two")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("SSL_CERT_DIR", os.pathsep.join([str(tmp_path / "one"), str(tmp_path / "two")]))
    monkeypatch.setenv("SSL_CERT_FILE", str(in_file.file if has_file else tmp_path / "absent.pem"))

    trusted = [await logs_in(each.issue(), demand) for each in (first, second, in_file, stranger)]
    assert trusted == [True, True, has_file, False]
    assert not await logs_in(second.issue(names=()), demand), "the name of the host counts too"
    assert not await logs_in(second.issue(), f"channel_binding=require&sslrootcert={stranger.file}")
