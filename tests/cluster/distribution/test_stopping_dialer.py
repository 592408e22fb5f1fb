"""A member that stops may dial others for its stop notice, and then end before the handshake does."""

import pytest

from barrel_p2p import BarrelError
from barrel_p2p.distribution.connect.establish import Dialing
from barrel_p2p.net.connection import STOPPING
from harness.internals import kernel_of
from harness.waiting import until


@pytest.mark.slow
async def test_a_dialer_that_stops_during_the_handshake_causes_no_warning(cluster, monkeypatch, caplog):
    def stop(dialing, *_):
        dialing.connection.close(0, STOPPING)

    alice = await cluster.node("alice")
    bob = await cluster.node("bob")
    monkeypatch.setattr(Dialing, "stream_data", stop)
    with pytest.raises(BarrelError):
        await bob.connect(alice.name)
    await until(lambda: not kernel_of(alice).connections._connections)
    warnings = [record.message for record in caplog.records if record.levelname == "WARNING"]
    assert not [text for text in warnings if "a connection from" in text]
