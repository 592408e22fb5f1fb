"""Publish/subscribe: ``node.pubsub``, also as a member of a Phoenix.PubSub."""
