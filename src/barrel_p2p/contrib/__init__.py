"""Adapters for other frameworks: ``channels`` and ``socketio``. Each needs the extra of its name."""
