import asyncio

from guarantees.hosts import Site
from harness.async_tests import async_fixture
from harness.net.switch import Switch
from harness.net.wire import skip_without_namespaces

LIMIT_S = 110  # of a story


@async_fixture
async def site(request, tmp_path):
    skip_without_namespaces()
    mark = request.node.get_closest_marker("machines")
    with Switch(mark.args[0] if mark else 2) as switch:
        site = Site(switch, tmp_path)
        try:
            async with asyncio.timeout(mark.kwargs.get("limit_s", LIMIT_S) if mark else LIMIT_S):
                yield site
        finally:
            await asyncio.gather(*(host.kill() for host in site.started), return_exceptions=True)
