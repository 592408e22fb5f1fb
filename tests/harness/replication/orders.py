"""A map on simulated hosts, for the tests of ``flush``."""

from barrel_p2p import FlushError


def orders(host):
    return host.node.maps.open("orders")


def opener(**options):
    return lambda node: node.maps.open("orders", **options)


def write_and_flush(host, changes, timeout=10):
    """A value of None removes its key. The result is the reason of the error, or None."""

    async def program():
        for key, value in changes.items():
            orders(host).discard(key) if value is None else orders(host).update({key: value})
        try:
            await orders(host).flush(timeout)
        except FlushError as error:
            return error.reason

    return host.run(program)
