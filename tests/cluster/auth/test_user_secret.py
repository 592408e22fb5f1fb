"""Without a secret, a node admits only its user's programs on this machine."""

from __future__ import annotations

import asyncio
import os
import stat
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from barrel_p2p import AuthError, ConfigError, Node, NotConnected, client
from barrel_p2p.auth.user_secret import user_directory, user_secret
from barrel_p2p.net.discovery import dns
from harness import needs
from harness.logs import warnings_in
from harness.waiting import until

SHOP, WEB = "shop@127.0.0.1", "web@127.0.0.1"
SECRET = "the-secret-that-somebody-has-chosen-for-a-cluster"
LINES = r"barrel cookie cluster-secret\n +export BARREL_CLUSTER_SECRET_FILE=cluster-secret\n"


@pytest.fixture(autouse=True)
def secret_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "home"))
    return tmp_path / "home" / "barrel-p2p" / "cluster-secret"


async def refuse_each_other(one, other):
    for dialer, acceptor in ((one, other), (other, one)):
        with pytest.raises((AuthError, NotConnected)):
            await dialer.connect(acceptor.name)
        assert not dialer.nodes() and not acceptor.nodes()


async def test_the_programs_of_a_user_find_each_other(secret_file, caplog):
    async with Node(SHOP) as shop, Node("web@localhost") as web, client(contact_nodes=[SHOP]) as client_node:
        assert await shop.ping(web.name) and await client_node.ping(web.name)
        assert web.listen_address[0] == "127.0.0.1"
    assert stat.S_IMODE(secret_file.stat().st_mode) == 0o600
    assert not warnings_in(caplog)


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"cookie": "barrel_p2p"}, {"cluster_secret": SECRET}])
async def test_nobody_else_gets_in(options, tmp_path, monkeypatch):
    async with Node(SHOP) as shop:
        monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "another home"))
        async with Node(WEB, **options) as stranger:
            await refuse_each_other(shop, stranger)


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("shop@10.0.0.7", {}),
        ("shop@10.0.0.7", {"listen_host": "127.0.0.1"}),
        ("shop@0.0.0.0", {}),
        (SHOP, {"listen_host": "0.0.0.0"}),
        ("shop@localhost", {"listen_host": "::"}),
        ("shop@10.0.0.7", {"cookie": None, "cookie_file": None, "cluster_secret_file": None}),
    ],
)
async def test_beyond_loopback_it_needs_a_secret(name, options):
    with pytest.raises(ConfigError, match=LINES):
        await Node(name, **options).start()


async def test_a_host_name_must_resolve_to_loopback(monkeypatch):
    async def resolve(self, host):
        return {"laptop": ["10.0.0.7", "127.0.0.1"], "server": ["10.0.0.7"], "unknown": []}[host]

    monkeypatch.setattr(dns.HostResolver, "__call__", resolve)
    async with Node("shop@laptop") as shop, client(contact_nodes=["shop@laptop"]) as client_node:
        assert shop.listen_address[0] == client_node.listen_address[0] == "127.0.0.1"
    for name in ("shop@server", "shop@unknown"):
        with pytest.raises(ConfigError, match=LINES):
            await Node(name).start()


async def test_localhost_is_loopback_with_a_secret_too():
    async with Node("shop@localhost", cluster_secret=SECRET) as shop:
        assert shop.listen_address[0] == "127.0.0.1"
    async with Node("shop@localhost", cluster_secret=SECRET, listen_host="0.0.0.0") as shop:
        assert shop.listen_address[0] == "0.0.0.0"


@pytest.mark.slow
@pytest.mark.parametrize("option", ["cookie", "cluster_secret"])
async def test_a_program_without_a_secret_takes_that_of_the_variables(option, monkeypatch, secret_file):
    async with Node(WEB, **{option: SECRET}) as web:
        monkeypatch.setenv(f"BARREL_{option.upper()}", SECRET)
        monkeypatch.setenv("BARREL_LISTEN_PORT", "no port")
        async with Node(SHOP, cookie_file=None) as shop, client() as client_node:
            assert await shop.ping(web.name) and await client_node.ping(web.name)
    assert not secret_file.exists()


def test_a_given_secret_leaves_all_variables_out(monkeypatch):
    monkeypatch.setenv("BARREL_CLUSTER_SECRET", SECRET)
    assert Node(SHOP, cookie="mine").options.cluster_secret is None


@pytest.mark.parametrize(
    ("variable", "text"),
    [("BARREL_COOKIE", ""), ("BARREL_CLUSTER_SECRET", "short"), ("BARREL_CLUSTER_SECRET_FILE", "missing.txt")],
)
def test_a_wrong_variable_is_named(variable, text, monkeypatch):
    monkeypatch.setenv(variable, text)
    with pytest.raises(ConfigError, match=f"^{variable}: "):
        Node(SHOP)


@pytest.mark.parametrize(
    "options", [{"second_cookie": SECRET}, {"trust_mode": "tofu"}, {"trust_mode": "tofu", "cluster_secret": SECRET}]
)
def test_options_that_rest_on_a_cookie_need_one(options):
    with pytest.raises(ConfigError, match="cookie"):
        Node(SHOP, **options)
    assert Node(SHOP, cookie="barrel_p2p", **options).options.trust_mode == "tofu"


async def test_strict_mode_rests_on_pins_and_not_on_the_users_secret():
    async with Node(SHOP, trust_mode="strict") as shop, Node(WEB) as web:
        await refuse_each_other(shop, web)
        shop.keys.pin(web.name, web.keys.public_key)
        web.keys.pin(shop.name, shop.keys.public_key)
        await web.connect(shop.name)


async def test_the_key_changes_as_the_error_of_a_rotation_says(secret_file):
    async with Node(SHOP) as shop:
        old = shop.keys.public_key
        with pytest.raises(ConfigError, match=r"given no secret.*delete barrel-p2p/cluster-secret"):
            await shop.rotate_identity()
    secret_file.unlink()
    async with Node(SHOP) as shop:
        assert shop.keys.public_key != old


async def test_pins_of_earlier_experiments_are_no_obstacle():
    async with Node(SHOP, cookie="old") as shop, Node(WEB, cookie="old", data_dir="lost") as web:
        assert await shop.ping(WEB)
    async with Node(SHOP) as shop, Node(WEB) as web:
        assert await web.ping(shop.name)


@pytest.fixture
def temporary(tmp_path, monkeypatch):
    """The directory of an account whose home is unusable."""
    (tmp_path / "home").write_text("no directory")
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    return tmp_path / f"barrel-p2p-user-{os.geteuid()}"


async def test_without_a_usable_home_the_secret_is_a_temporary_file_that_a_node_restores(temporary, monkeypatch):
    monkeypatch.setattr("barrel_p2p.auth.user_secret.RESTORE_S", 0.01)
    async with Node(SHOP) as shop:
        temporary.rename("cleaned")
        await until((temporary / "cluster-secret").exists)
        assert stat.S_IMODE(temporary.stat().st_mode) == 0o700
        async with Node(WEB) as web:
            assert await web.ping(shop.name)


async def test_without_any_writable_place_the_secret_lasts_for_the_process(temporary, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(temporary / "missing"))
    async with Node(SHOP) as shop, Node(WEB) as web:
        assert await shop.ping(web.name)


@pytest.mark.parametrize("fault", ["lets other users write", "is a link"])
def test_a_temporary_directory_that_is_not_private_is_refused(temporary, fault):
    if fault == "is a link":
        temporary.symlink_to(temporary.parent)
    else:
        temporary.mkdir()
        temporary.chmod(0o777)
    with pytest.raises(ConfigError, match=f"{temporary}, but that {fault}"):
        user_secret()


@pytest.mark.slow
def test_a_temporary_directory_of_another_account_is_refused(temporary, as_root):
    temporary.mkdir(0o700)
    os.chown(temporary, 65534, 65534)
    with pytest.raises(ConfigError, match="but that belongs to"):
        user_secret()


async def test_a_refusal_says_where_the_secret_came_from(secret_file):
    async with Node(SHOP) as shop, Node(WEB, cluster_secret=SECRET) as web:
        for dialer, acceptor, origin in ((shop, web, str(secret_file)), (web, shop, "was given a cluster_secret")):
            with pytest.raises(AuthError, match=origin):
                await dialer.connect(acceptor.name)


@pytest.mark.slow
@pytest.mark.parametrize("variable", ["", ".local/share"])
def test_root_creates_nothing_in_the_home_of_another_account(variable, tmp_path, monkeypatch, as_root):
    home = tmp_path / "ann"
    home.mkdir()
    os.chown(home, 65534, 65534)
    monkeypatch.setenv("HOME", str(home))
    monkeypatch.setenv("XDG_DATA_HOME", variable and str(home / variable))
    assert user_directory() == Path(os.path.expanduser("~root/.local/share/barrel-p2p"))
    earlier = home / ".local/share/barrel-p2p"
    earlier.mkdir(parents=True)
    assert user_directory() == earlier, "its key may be pinned"


@pytest.mark.parametrize("content", ["cluster-secret", "keys"])
def test_a_relative_data_home_is_ignored_unless_it_was_in_use(content, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "ann"))
    monkeypatch.setenv("XDG_DATA_HOME", "share")
    directory = tmp_path / "ann/.local/share/barrel-p2p"
    assert user_secret().path == directory / "cluster-secret" and not Path("share").exists()
    (tmp_path / "share/barrel-p2p" / content).mkdir(parents=True)
    with pytest.raises(ConfigError, match=f"{tmp_path}/share/barrel-p2p has.* to {directory}"):
        user_secret()


MOUNTED = """
mkdir secrets && mount -t tmpfs tmpfs secrets && echo "$1" > secrets/shop && chmod 644 secrets/shop
mount -o remount,ro secrets && exec "$0" -m barrel_p2p.cli start shop@127.0.0.1 --cluster-secret-file secrets/shop
"""


@pytest.mark.slow
def test_the_advice_for_a_mounted_secret_fits_a_read_only_mount(as_root):
    words = ["unshare", "--mount", "sh", "-c", MOUNTED, sys.executable, SECRET]
    error = subprocess.run(words, capture_output=True, text=True, timeout=60, check=False).stderr
    assert "defaultMode: 0440" in error and "Compose" in error and "chmod" not in error


def test_programs_that_start_together_agree(secret_file):
    with ThreadPoolExecutor(8) as threads:
        found = set(threads.map(lambda _: user_secret().value, range(8)))
    assert found == {secret_file.read_text().strip()}
    assert os.listdir(secret_file.parent) == [secret_file.name]


@pytest.mark.parametrize(("text", "mode"), [(SECRET, 0o644), ("", 0o600), ("short", 0o600)])
def test_a_secret_that_is_exposed_or_damaged_is_refused(secret_file, text, mode):
    user_secret()
    secret_file.write_text(text)
    secret_file.chmod(mode)
    with pytest.raises(ConfigError, match="Delete the file"):
        user_secret()


@pytest.mark.slow
def test_git_takes_nothing_of_a_data_directory():
    async def save(name, **options):
        async with Node(name, cookie=SECRET, **options) as node:
            (await node.maps.aopen("customers", persist=True))["ann"] = 1

    git = needs.program("git")
    Path("project").mkdir()
    Path("project/notes.txt").write_text("mine")
    for directory in (None, "state/shop", "project"):
        asyncio.run(save(SHOP, data_dir=directory))
    asyncio.run(save("web-{slot}@127.0.0.1", slots=2))
    subprocess.run([git, "init", "--quiet"], check=True)
    found = subprocess.check_output([git, "ls-files", "--others", "--exclude-standard"], text=True).split()
    assert "project/notes.txt" in found, "a directory that was there before may be the user's"
    assert not [name for name in found if name.startswith(("state/", "data/")) and "/slots" not in name]


CLIENT_PROGRAM = """
import asyncio, os, sys
from barrel_p2p import BarrelError, client

async def main():
    peers = {"shop@127.0.0.1": ("127.0.0.1", int(sys.argv[1]))}
    async with client(peers=peers, discovery_dir=None):  # loads all modules, which the other account may not read
        pass
    if sys.argv[2] != "0":
        os.setgroups([])
        os.setgid(int(sys.argv[2]))
        os.setuid(int(sys.argv[2]))
    async with client(peers=peers, discovery_dir=None) as node:
        print(await node.ping("shop@127.0.0.1"))

asyncio.run(main())
"""


@pytest.mark.slow
async def test_another_account_stays_out_even_with_the_same_variables(as_root):
    async def visit(user):
        words = [sys.executable, "-c", CLIENT_PROGRAM, str(shop.listen_address[1]), str(user)]
        return await asyncio.to_thread(subprocess.check_output, words, text=True, timeout=60)

    async with Node(SHOP) as shop:
        assert [await visit(0), await visit(65534)] == ["True\n", "False\n"]
