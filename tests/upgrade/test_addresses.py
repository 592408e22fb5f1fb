"""Stated addresses beside real nodes of the last release. Each machine is an address of loopback."""

import pytest

from harness.net.ports import reserve_port
from harness.waiting import block_until
from upgrade.releases import TODAY
from upgrade.running import PATIENCE, Program


@pytest.fixture
def start(tmp_path, request):
    def start(release, name, **options):
        program = Program(release, "dialer.py", tmp_path, name, discovery_dir=None, **options)
        request.addfinalizer(program.close)
        return program

    return start


def settle(*programs):
    names = {program.name for program in programs}
    block_until(lambda: all(names <= set(program.ask("members")) for program in programs), PATIENCE)


def test_no_call_fails_while_a_cluster_with_one_port_is_upgraded_and_then_takes_free_ports(start, last_release):
    names = [f"shop@127.0.0.{number}" for number in (2, 3, 4)]
    options = {"listen_port": reserve_port(), "contact_nodes": names[:1]}
    nodes = [start(last_release, name, **options) for name in names]
    for index, name in enumerate(names):
        settle(*nodes)
        nodes[index].stop()
        nodes[index] = start(TODAY, name, **options)
        settle(*nodes)
        assert [node.ask("dial", names) for node in nodes] == [[]] * 3
    peers = {names[0]: ("127.0.0.2", options["listen_port"])}
    nodes.append(start(TODAY, "worker@127.0.0.3", contact_nodes=names[:1], peers=peers))
    settle(*nodes)
    assert [node.ask("dial", [node.name for node in nodes]) for node in nodes] == [[]] * 4


def test_an_old_contact_passes_the_free_ports_of_new_nodes_on(start, last_release):
    address = ("127.0.0.2", reserve_port())
    contact = start(last_release, "contact@127.0.0.2", listen_port=address[1])
    options = {"contact_nodes": [contact.name], "peers": {contact.name: address}}
    workers = [start(TODAY, f"worker@127.0.0.{number}", **options) for number in (3, 4)]
    settle(contact, *workers)
    assert workers[0].ask("dial", [workers[1].name]) == []


@pytest.mark.parametrize("pod_is_old", [True, False])
def test_a_pod_with_a_stale_record_is_reached_by_the_other_release(start, last_release, pod_is_old):
    of_pod, of_caller = (last_release, TODAY) if pod_is_old else (TODAY, last_release)
    address, port = ("127.0.0.1", reserve_port()), reserve_port()
    contact = start(TODAY, "contact@127.0.0.1", listen_port=address[1])
    options = {"contact_nodes": [contact.name], "peers": {contact.name: address}}
    pod = start(of_pod, "pod@stale.test", listen_host="127.0.0.1", listen_port=port, **options)
    settle(contact, pod)
    caller = start(of_caller, "client", **options)
    block_until(lambda: pod.name in caller.ask("members"), PATIENCE)
    assert caller.ask("dial", [pod.name]) == []
