"""Strict mode is set up with two commands per node, before any node has run."""

import asyncio

import pytest

from barrel_p2p import AuthError
from barrel_p2p.cli import dispatch
from barrel_p2p.observe import health
from barrel_p2p.observe.crawl import Source, crawl
from harness.cli.shell import Shell
from harness.waiting import until

SECRET = "kq7Zp2vXw9LmT4rYb8NcE3hJ6dUf5GsA1oRiW0xVtQe"


@pytest.fixture
def keys(tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "home"))

    def run(action, *words, status=0):
        assert dispatch.run(["keys", action, *words], {f"keys {action}": "keys"}, imported=lambda: None) == status
        return capsys.readouterr()[bool(status)]

    return run


@pytest.mark.slow
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
async def test_three_new_nodes_trust_each_other(cluster, keys, tmp_path, encoding):
    names = ["alice", "bob", "carol"]
    lines = [keys("init", f"{name}@127.0.0.1", "--data-dir", name) for name in names]
    assert keys("init", "alice@127.0.0.1", "--data-dir", "alice") == lines[0]
    (tmp_path / "cluster.keys").write_text("\n# next\n\ufeff".join(lines), encoding=encoding, newline="\r\n")
    for name in names:
        assert keys("import", "cluster.keys", "--data-dir", name).count(f"for the node in {name}\n") == 2
    nodes = [await cluster.node(name, trust_mode="strict", contact_nodes=["alice@127.0.0.1"]) for name in names]
    await until(lambda: all(node.ready and len(node.members()) == 3 for node in nodes))
    assert await nodes[2].ping(nodes[1].name)


def test_a_bad_file_pins_nothing_and_a_pin_names_its_store(keys, tmp_path):
    keys("init", "alice@127.0.0.1")
    alice = ("--data-dir", "data/alice@127.0.0.1")
    bob, other = keys("init", "bob@127.0.0.1"), keys("init", "bob@127.0.0.1", "--data-dir", "other")
    for text, error in ((bob + other, "line 2: an earlier"), (bob + "bob", "line 2: expected"), ("", "has no keys")):
        (tmp_path / "bad").write_text(text)
        assert error in keys("import", "bad", *alice, status=2)
    assert "--data-dir" in keys(*bob.split()[2:])
    assert not keys("list", *alice)


@pytest.mark.slow
def test_an_operator_exports_one_key_and_none_of_the_pins(keys, tmp_path):
    shell = Shell(tmp_path)
    own = shell.run("keys", "export", "ops@127.0.0.1")
    bob = keys("init", "bob@127.0.0.1")
    shell.run(*bob.split()[1:])
    assert shell.run("keys", "export", "ops@127.0.0.1", "--own") == own and own.count("\n") == 1
    assert shell.run("keys", "export", "ops@127.0.0.1") == own
    assert shell.run("keys", "export") == bob


async def test_a_second_command_under_one_name_is_told_that_the_name_is_in_use(cluster, tmp_path):
    shop = await cluster.node("shop", cookie="secret", cluster_secret=SECRET)
    first = await cluster.node("ops", cookie="secret", cluster_secret=SECRET)
    await first.connect(shop.name)
    words = ("ping", shop.name, "--as", first.name, "--discovery-dir", str(shop.options.discovery_dir))
    told = await asyncio.to_thread(Shell(tmp_path).run, *words, status=3, BARREL_CLUSTER_SECRET=SECRET)
    assert f"the name {first.name} is in use" in told and "distribution flag" not in told


@pytest.mark.slow
async def test_a_refused_member_is_a_problem_until_it_connects_and_logs_the_refusal_once(cluster, caplog):
    seed = await cluster.node("seed")
    gateway = await cluster.node("gateway", trust_mode="strict")
    worker = await cluster.node("worker")
    gateway.keys.pin(seed.name, seed.keys.public_key)
    await gateway.join(seed.name)
    await worker.join(seed.name)
    await until(lambda: worker.name in gateway.members())

    async def unreachable():
        return [row for row in health.problems(await crawl(Source.within(gateway), 1)) if row[0] == "unreachable"]

    for _ in range(5):
        with pytest.raises(AuthError):
            await gateway.connect(worker.name)
    ((_, where, _, reporter, _, _, detail),) = await unreachable()
    assert (where, reporter) == (worker.name, gateway.name) and detail.startswith("No key is pinned")
    gateway.keys.pin(worker.name, worker.keys.public_key)
    await gateway.connect(worker.name)
    assert not await unreachable()
    await until(lambda: f"failed: {gateway.name}" in caplog.text)
    await worker.stop()
    lines = [line for line in caplog.messages if f"failed: {gateway.name}" in line]
    assert sum(line.startswith("a connection from") for line in lines) == 1


@pytest.mark.slow
async def test_a_refused_command_is_told_of_as_and_of_a_doctor_command_that_runs(cluster, tmp_path):
    shop = await cluster.node("shop", cookie="secret", trust_mode="strict")
    options = ("--discovery-dir", str(shop.options.discovery_dir))
    run = Shell(tmp_path).run
    told = await asyncio.to_thread(run, "call", shop.name, "--service", "jobs", "1", *options, status=3)
    assert "--as NAME" in told
    advised = told.split("`")[1].split()
    assert "--as" in await asyncio.to_thread(run, *advised[1:], *options, status=3)
