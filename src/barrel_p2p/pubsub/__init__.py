"""Publish/subscribe: ``node.pubsub``, also as a member of a Phoenix.PubSub."""

from barrel_p2p.support.moved import keep_importable

keep_importable({f"{__name__}.outbox": f"{__name__}.send_window"})
