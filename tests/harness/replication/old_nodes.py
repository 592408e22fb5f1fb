"""Lets simulated nodes speak as the last release does."""

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.kernel import Kernel

NEW_FEATURES = {Feature.BUNDLES, Feature.COLUMNS, Feature.DELIVERIES}


def make_old(monkeypatch):
    """From now on, the nodes whose names begin with ``old`` get no columns and no bundles, and send none."""
    make = Kernel._make_channel

    def make_channel(kernel, *arguments, **options):
        channel = make(kernel, *arguments, **options)
        if kernel.name.startswith("old") or channel.name.startswith("old"):
            channel.lacks |= NEW_FEATURES
        return channel

    monkeypatch.setattr(Kernel, "_make_channel", make_channel)
