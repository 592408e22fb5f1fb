"""``examples/deploy`` without Docker: network namespaces take the place of containers.

The command comes from the Dockerfile. The environment and the probe come from the manifests of Kubernetes. The
Deployment has a hosts file in the place of DNS. The StatefulSet has a real name server.
"""

from __future__ import annotations

import dataclasses
import itertools
import json
import os
import platform
import runpy
import secrets
import shlex
import shutil
import signal
import subprocess
import sys
import time
import venv
import zipfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import yaml

from harness.net.name_server import NameServer, with_files
from harness.net.switch import Switch
from harness.net.wire import Host, do, skip_without_namespaces
from harness.paths import ROOT
from harness.volumes import give_to_fs_group
from harness.waiting import block_until

EXAMPLE = ROOT / "examples" / "deploy"
COMMAND = json.loads((EXAMPLE / "Dockerfile").read_text().splitlines()[-1].removeprefix("CMD "))
PATH = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
NAMESPACE = "prod"
CALLER = """
import asyncio, json, sys
import barrel_p2p
from barrel_p2p import call, via
from barrel_p2p.node.config import load

async def main():
    async with barrel_p2p.client(**load()) as node:
        while not node.registry.lookup("prices"):
            await asyncio.sleep(0.01)
        end = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
        answers = {}
        print("calls", flush=True)
        while not end.done():
            answer = await call(via("pool", "prices"), "tea", node=node)
            answers[answer] = answers.get(answer, 0) + 1
            await asyncio.sleep(0.002)  # leave the processor to the containers that start
        print(json.dumps(answers))

asyncio.run(main())
"""


class Containers:
    """The pods of the Deployment."""

    manifest = "kubernetes.yaml"

    def __init__(self, hosts: list[Host], directory: Path, stack: ExitStack) -> None:
        self._hosts = hosts
        self._directory = directory
        self._stack = stack
        self._names = directory / "hosts"  # what the headless service would answer
        self._names.touch()
        self._service, self._workload, *_ = yaml.safe_load_all((EXAMPLE / self.manifest).read_text())
        self._container = self._workload["spec"]["template"]["spec"]["containers"][0]
        self.running: dict[int, subprocess.Popen[str]] = {}
        (directory / "cluster-secret").write_text(secrets.token_hex())
        (directory / "cluster-secret").chmod(0o400)

    def environ(self, number: int) -> dict[str, str]:
        given = {entry["name"]: entry["value"] for entry in self._container["env"] if "value" in entry}
        given |= {"BARREL_LISTEN_PORT": "4433", "BARREL_CONTACT_RETRY_MS": "200"}
        fields = {
            "status.podIP": self._hosts[number].address,
            "metadata.name": f"shop-{number}",
            "metadata.namespace": NAMESPACE,
        }
        for entry in self._container["env"]:
            if "valueFrom" in entry:
                value = fields[entry["valueFrom"]["fieldRef"]["fieldPath"]]
                given = {name: text.replace(f"$({entry['name']})", value) for name, text in given.items()}
        return {name: text.replace("/run/secrets/shop", str(self._directory)) for name, text in given.items()}

    def system_files(self, number: int) -> dict[str, Path]:
        return {"/etc/hosts": self._names}

    def program(self, number: int, *command: str, **environ: str) -> subprocess.Popen[str]:
        disk = self._directory / str(number)
        disk.mkdir(exist_ok=True)
        shutil.copy(EXAMPLE / "shop.py", disk)
        program = subprocess.Popen(
            [*with_files(self._hosts[number], self.system_files(number)), *command],
            cwd=disk,
            env=os.environ | {"PATH": PATH} | self.environ(number) | environ,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self._stack.enter_context(program)
        self._stack.callback(program.kill)
        return program

    def start(self, number: int) -> None:
        """Start a container with an empty disk."""
        with self._names.open("a") as names:
            print(self._hosts[number].address, "shop", file=names)
        self._run(number)

    def _run(self, number: int) -> None:
        ready = str(self._directory / str(number) / "ready")
        self.running[number] = self.program(number, *COMMAND, BARREL_READY_FILE=ready)

    def wait(self, *numbers: int) -> None:
        """Wait for the readiness probes."""
        probe = self._container["readinessProbe"]["exec"]["command"]
        for number in numbers:
            ready = str(self._directory / str(number) / "ready")
            command = [word.replace("/tmp/ready", ready) for word in probe]
            while subprocess.run(command, stderr=subprocess.DEVNULL).returncode != 0:
                assert self.running[number].poll() is None
                time.sleep(0.1)

    def init(self, number: int) -> str:
        """Run the README's step in a container, and return its output."""
        steps = [shlex.split(line) for line in (EXAMPLE / "README.md").read_text().splitlines() if " init " in line]
        [command] = {tuple(step[step.index("--") + 1 :]) for step in steps if step[0] == "kubectl"}
        home = str(self._directory / "home")
        return self.program(number, *command, HOME=home, XDG_DATA_HOME=home).communicate(timeout=100)[0]

    def stop(self, number: int) -> None:
        """Stop a container in order, and remove its disk."""
        self._terminate(number)
        shutil.rmtree(self._directory / str(number))
        others = [
            line for line in self._names.read_text().splitlines() if line.split()[0] != self._hosts[number].address
        ]
        self._names.write_text("".join(f"{line}\n" for line in others))

    def _terminate(self, number: int) -> None:
        container = self.running.pop(number)
        container.send_signal(signal.SIGTERM)
        assert container.wait(30) == 0


class StatefulPods(Containers):
    """The pods of the StatefulSet. Each new pod gets a new address, and the volume of its predecessor."""

    manifest = "statefulset.yaml"

    def __init__(self, hosts: list[Host], directory: Path, stack: ExitStack, prefix: str) -> None:
        super().__init__(hosts, directory, stack)
        self._free = (f"{prefix}{number}" for number in itertools.count(10))
        self._domain = f"{self._workload['spec']['serviceName']}.{NAMESPACE}.svc.cluster.local"
        self._published: dict[str, list[str]] = {}
        for number in range(len(hosts)):
            self._readdress(number)
        [port] = self._service["spec"]["ports"]
        service = f"_{port['name']}._{port['protocol'].lower()}.{self._domain}"
        records = [f"srv-host={service},shop-{number}.{self._domain},{port['port']},10,100" for number in range(3)]
        self._server = stack.enter_context(NameServer(hosts[-1], directory, records))
        search = f"{NAMESPACE}.svc.cluster.local svc.cluster.local cluster.local"
        (directory / "resolv.conf").write_text(f"search {search}\nnameserver {hosts[-1].address}\noptions ndots:5\n")

    def _readdress(self, number: int) -> None:
        host = self._hosts[number] = dataclasses.replace(self._hosts[number], address=next(self._free))
        address = [f"{host.address}/64", "nodad"] if ":" in host.address else [f"{host.address}/24"]
        do("ip", "-n", host.namespace, "address", "flush", "dev", host.device, "scope", "global")
        do("ip", "-n", host.namespace, "address", "add", *address, "dev", host.device)

    def system_files(self, number: int) -> dict[str, Path]:
        hosts = self._directory / f"hosts-{number}"
        hosts.write_text(f"{self._hosts[number].address} shop-{number}.{self._domain} shop-{number}\n")
        return {"/etc/hosts": hosts, "/etc/resolv.conf": self._directory / "resolv.conf"}

    def wait_until_available(self, number: int) -> None:
        """Kubernetes replaces the next pod only after this one has been ready for ``minReadySeconds``."""
        self.wait(number)
        time.sleep(self._workload["spec"]["minReadySeconds"])

    def volume(self, number: int) -> Path:
        [claim] = self._workload["spec"]["volumeClaimTemplates"]
        [mount] = [mount for mount in self._container["volumeMounts"] if mount["name"] == claim["metadata"]["name"]]
        return self._directory / str(number) / Path(mount["mountPath"]).relative_to("/srv")

    def start(self, number: int) -> None:
        volume = self.volume(number)
        volume.mkdir(parents=True, exist_ok=True)
        give_to_fs_group(volume, os.getegid())
        self._readdress(number)
        self._published[f"shop-{number}.{self._domain}"] = [self._hosts[number].address]
        self._server.set_addresses(self._published)
        self._run(number)

    def stop(self, number: int) -> None:
        self._terminate(number)
        del self._published[f"shop-{number}.{self._domain}"]
        self._server.set_addresses(self._published)


class UnpublishedPods(Containers):
    """The pods of the Deployment, which ask a real name server. The test adds their records."""

    def system_files(self, number: int) -> dict[str, Path]:
        return super().system_files(number) | {"/etc/resolv.conf": self._directory / "resolv.conf"}

    def start(self, number: int) -> None:
        self._run(number)


@pytest.fixture
def containers(tmp_path: Path) -> Iterator[Containers]:
    skip_without_namespaces()
    with Switch(5) as switch, ExitStack() as stack:
        yield Containers(switch.hosts, tmp_path, stack)


@pytest.mark.slow
def test_no_call_is_lost_while_containers_are_replaced_and_updated(containers: Containers) -> None:
    caller, spare = 4, 3
    for number in range(3):
        containers.start(number)
    containers.wait(0, 1, 2)
    assert containers.init(0) == "the cluster is initialized\n"
    calls = containers.program(caller, sys.executable, "-c", CALLER, BARREL_NAME="none")
    assert calls.stdout is not None and calls.stdout.readline() == "calls\n"

    containers.stop(0)  # the same address and so the same name, but its keys are gone
    containers.start(0)
    containers.wait(0)

    for old in range(3):  # as a Deployment does: a new pod first, at a new address
        containers.start(spare)
        containers.wait(spare)
        containers.stop(old)
        spare = old

    answers, _ = calls.communicate("")
    assert calls.returncode == 0
    assert len(json.loads(answers)) > 1, "several containers answer in the course of time"
    assert containers.init(0) == "the cluster was initialized already\n", "no disk of the first start is left"


@pytest.mark.slow
def test_the_first_pod_becomes_ready_although_dns_has_no_record_at_its_start(tmp_path: Path) -> None:
    skip_without_namespaces()
    with Switch(2) as switch, ExitStack() as stack:
        pod, dns = switch.hosts
        server = stack.enter_context(NameServer(dns, tmp_path, ["log-queries"]))
        (tmp_path / "resolv.conf").write_text(f"nameserver {dns.address}\n")
        pods = UnpublishedPods(switch.hosts, tmp_path, stack)
        pods.start(0)
        block_until(lambda: "shop is NXDOMAIN" in (tmp_path / "dnsmasq.log").read_text())
        server.set_addresses({"shop": [pod.address]})
        pods.wait(0)
        assert pods.init(0) == "the cluster is initialized\n"


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize("prefix", ["10.99.0.", "fd99::"], ids=["IPv4", "IPv6 only"])
def test_the_pods_of_a_stateful_set_keep_their_volumes_and_lose_no_call(tmp_path: Path, prefix: str) -> None:
    skip_without_namespaces()
    with Switch(4) as switch, ExitStack() as stack:
        pods = StatefulPods(list(switch.hosts), tmp_path, stack, prefix)

        def keys() -> list[tuple[bytes, int]]:
            paths = [path for number in range(3) for path in pods.volume(number).glob("*/quic/node.key")]
            return [(path.read_bytes(), path.stat().st_mode & 0o777) for path in paths]

        for number in range(3):
            pods.start(number)
        pods.wait(0, 1, 2)
        assert pods.init(0) == "the cluster is initialized\n"
        before = keys()
        calls = pods.program(3, sys.executable, "-c", CALLER, BARREL_NAME="none")
        assert calls.stdout is not None and calls.stdout.readline() == "calls\n"

        for number in (2, 1, 0):  # a rolling update
            pods.stop(number)
            pods.start(number)
            pods.wait_until_available(number)

        answers, _ = calls.communicate("")
        assert calls.returncode == 0
        assert len(json.loads(answers)) > 1, "several pods answer in the course of time"
        assert keys() == before and [mode for _, mode in before] == [0o600] * 3

        name, home = pods.environ(0)["BARREL_NAME"], str(tmp_path / "home")
        assert pods.program(3, "barrel", "ping", name, HOME=home, XDG_DATA_HOME=home).wait(100) == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hosts", "host"),
    [
        (["10.99.0.1 box", "10.98.0.1 box", "10.98.0.1 shop"], "10.98.0.1"),  # DNS answers for the second network
        (["fd99::1 box", "10.99.0.1 box"], "10.99.0.1"),
        (["fd99::1 box"], "box"),
    ],
)
def test_a_container_with_several_addresses_names_its_node_by_one(tmp_path: Path, hosts: list[str], host: str) -> None:
    skip_without_namespaces()
    (tmp_path / "hosts").write_text("".join(f"{line}\n" for line in hosts))
    (tmp_path / "shop.py").write_text("async def main(node):\n    open('name', 'w').write(node.name)\n")
    environ = os.environ | {"PATH": PATH, "RESOLV_MULTI": "on", "BARREL_CLUSTER_SECRET": secrets.token_hex()}
    if any(line.endswith("shop") for line in hosts):
        environ["BARREL_CONTACT_NODES"] = "dns:shop@shop"
    with Switch(1) as switch:
        [container] = switch.hosts
        for address in (["10.98.0.1/24"], ["fd99::1/64", "nodad"]):
            do("ip", "-n", container.namespace, "address", "add", *address, "dev", container.device)
        inside = with_files(container, {"/etc/hosts": tmp_path / "hosts"})
        named = ["unshare", "--uts", "sh", "-c", 'hostname box && exec "$@"', "sh"]
        subprocess.run([*inside, *named, *COMMAND], cwd=tmp_path, env=environ, check=True, timeout=100)
    assert (tmp_path / "name").read_text() == f"shop@{host}"


@pytest.mark.parametrize("manifest", ["kubernetes.yaml", "statefulset.yaml"])
def test_the_steps_apply_the_image_that_they_push(manifest: str) -> None:
    steps = [line.strip() for line in (EXAMPLE / "README.md").read_text().splitlines() if line.startswith("    ")]
    [pushed] = [step.removeprefix("docker push ") for step in steps if step.startswith("docker push ")]
    [edit] = [step.removesuffix("| kubectl apply -f -") for step in steps if manifest in step]
    environ = os.environ | {"REGISTRY": "images.test/team"}
    _, workload, *_ = yaml.safe_load_all(subprocess.check_output(["sh", "-c", edit], cwd=EXAMPLE, env=environ))
    [container] = workload["spec"]["template"]["spec"]["containers"]
    assert container["image"] == pushed.replace("$REGISTRY", environ["REGISTRY"])
    assert f"kubectl rollout status {workload['kind'].lower()}/{workload['metadata']['name']}" in steps


def test_sigterm_ends_a_container_that_waits_for_dns(tmp_path: Path) -> None:
    skip_without_namespaces()
    programs = {"hostname": "echo 127.0.0.1", "getent": "kill -TERM 1; sleep 1000", "barrel": "echo started"}
    for name, script in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    environ = {"PATH": f"{tmp_path}{os.pathsep}{PATH}"}
    words = ["unshare", "--pid", "--kill-child", *COMMAND]
    ended = subprocess.run(words, env=environ, capture_output=True, text=True, timeout=60, check=False)
    assert (ended.returncode, ended.stdout) == (128 + signal.SIGTERM, "")


@pytest.mark.slow
def test_the_image_installs_the_wheel_that_fits_its_python(tmp_path: Path) -> None:
    dist, site = tmp_path / "dist", tmp_path / "venv"
    dist.mkdir()
    for machine, target in runpy.run_path(str(ROOT / ".ci" / "wheel.py"))["TARGETS"].items():
        is_manylinux = "manylinux2014" in target.options
        system = f"manylinux_2_17_{target.tag}.manylinux2014_{target.tag}" if is_manylinux else target.tag
        make_wheel(dist, f"{target.abi}-{system}", machine)
    venv.create(site, symlinks=True)
    [step] = [line for line in (EXAMPLE / "Dockerfile").read_text().splitlines() if line.startswith("RUN pip")]
    pip = f'pip() {{ "{sys.executable}" -m pip --python "{site}/bin/python" "$@"; }}'
    script = f"{pip}; {step.removeprefix('RUN').replace('/tmp/dist', str(dist))}"
    subprocess.run(["sh", "-c", script], env=os.environ | {"PIP_NO_INDEX": "1"}, cwd=tmp_path, check=True)
    [installed] = site.glob("lib/*/site-packages/barrel_p2p/machine")
    assert installed.read_text() == platform.machine()


def make_wheel(folder: Path, tag: str, machine: str) -> None:
    info = "barrel_p2p-1.0.dist-info"
    with zipfile.ZipFile(folder / f"barrel_p2p-1.0-{tag}.whl", "w") as wheel:
        wheel.writestr("barrel_p2p/machine", machine)
        wheel.writestr(f"{info}/METADATA", "Metadata-Version: 2.1\nName: barrel-p2p\nVersion: 1.0\n")
        wheel.writestr(f"{info}/WHEEL", f"Wheel-Version: 1.0\nRoot-Is-Purelib: false\nTag: {tag}\n")
        wheel.writestr(f"{info}/RECORD", "")


def test_any_user_may_write_to_the_working_directory_of_the_image(tmp_path: Path) -> None:
    for line in (EXAMPLE / "Dockerfile").read_text().splitlines():
        if line.startswith("RUN") and "/srv" in line:
            subprocess.run(shlex.split(line.removeprefix("RUN").replace("/srv", str(tmp_path))), check=True)
    assert tmp_path.stat().st_mode & 0o7777 == 0o1777


def test_secrets_stay_out_of_git_and_out_of_the_image() -> None:
    assert "secrets/" in (ROOT / ".gitignore").read_text().splitlines()
    copied = [line.split()[1] for line in (EXAMPLE / "Dockerfile").read_text().splitlines() if line.startswith("COPY")]
    rules = [line for line in (ROOT / ".dockerignore").read_text().splitlines() if not line.startswith("#")]
    assert rules == ["*", *(f"!{source}" for source in copied)]


@pytest.mark.parametrize("manifest", ["kubernetes.yaml", "statefulset.yaml"])
def test_the_files_are_what_compose_and_kubernetes_expect(manifest: str) -> None:
    compose: dict[str, Any] = yaml.safe_load((EXAMPLE / "compose.yaml").read_text())
    assert set(compose["services"]["shop"]["secrets"]) == set(compose["secrets"])
    service, deployment, policy, budget = yaml.safe_load_all((EXAMPLE / manifest).read_text())
    pod = deployment["spec"]["template"]
    selectors = [service["spec"]["selector"], deployment["spec"]["selector"]["matchLabels"]]
    selectors.append(policy["spec"]["podSelector"]["matchLabels"])
    selectors.append(budget["spec"]["selector"]["matchLabels"])
    [spread] = pod["spec"]["topologySpreadConstraints"]
    selectors.append(spread["labelSelector"]["matchLabels"])
    assert 2 * budget["spec"]["maxUnavailable"] < deployment["spec"]["replicas"], "a drain leaves a majority"
    assert "startupProbe" not in pod["spec"]["containers"][0], "it would restart a node that is catching up"
    assert all(selector == pod["metadata"]["labels"] for selector in selectors)
    mounts = pod["spec"]["containers"][0]["volumeMounts"]
    claims = [claim["metadata"] for claim in deployment["spec"].get("volumeClaimTemplates", ())]
    assert {mount["name"] for mount in mounts} == {volume["name"] for volume in pod["spec"]["volumes"] + claims}
