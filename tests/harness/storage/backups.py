"""An operator who backs up and restores a simulated cluster."""

from barrel_p2p import Atom
from barrel_p2p.entities.admin.cluster import commands
from barrel_p2p.term.node_name import FINGERPRINT_DIGITS

ADMINS = tuple(f"client-{str(number) * FINGERPRINT_DIGITS}@10.9.9.{number}" for number in range(1, 4))


class Seen(commands.Progress):
    def __init__(self):
        self.parts = {}
        self.skips = []
        self.expired_keys = 0

    def expired(self, part, count):
        self.expired_keys += count

    def skipped(self, part, key):
        self.skips.append(part.name or part.what)

    def finished(self, part, copied, kept):
        self.parts[part.name or part.what] = (copied, kept)


class Operator:
    def __init__(self, host, target, file):
        self.host, self.target, self.file = host, target, file

    def back_up(self, **options):
        return self._run(commands.back_up, **options)

    def restore(self, **options):
        return self._run(commands.restore, **options)

    def _run(self, command, *, overwrite=False, **options):
        async def run():
            seen = Seen()
            await command(self.host.node.entities._admin, self.target, self.file, seen, overwrite=overwrite, **options)
            return seen

        return self.host.run(run)


async def operator(world, host, file):
    name = next(name for name in ADMINS if name not in world.hosts)
    ops = await world.start(name, contact_nodes=(host.name,))
    await world.until(lambda: ops.node.ready)
    return Operator(ops, Atom(host.name), file)


async def begin_anew(world, hosts, app, **options):
    """Replace a cluster by one with empty disks."""
    for host in world.hosts.values():
        if host.running:
            host.power_off()
    for host in hosts:
        host.disk.wipe()
    return await world.cluster(len(hosts), app, admin_nodes=ADMINS, **options)


def states(host, kind):
    async def collect():
        return {key: state async for key, state in host.node.entities.states(kind)}

    return host.run(collect)
