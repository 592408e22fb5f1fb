"""The only folder that knows the operating system.

``unix`` and ``windows`` have the same four modules with the same functions, and this file picks one set. The modules
of ``unix`` document the functions. Those of ``windows`` explain only what differs. Failures are ``OSError``.
"""

import sys

if sys.platform == "win32":
    from barrel_p2p.support.platform.windows import filesystem, permissions, stop_signals, terminal
else:
    from barrel_p2p.support.platform.unix import filesystem, permissions, stop_signals, terminal

__all__ = ["filesystem", "permissions", "stop_signals", "terminal"]
