"""The fast path: Rust handles the usual cases of sending, delivering, calling and spawning.

Each function has a Python twin, which handles all cases. In an unusual case the function changes nothing, and its
caller goes on with the twin. Tests replace the names of this module to compare both: ``internals/fast-path.md``.
"""

from barrel_p2p._native import answer, begin_call, begin_wait, deliver, encode_answer, end_call, handle, send, spawn

__all__ = ["answer", "begin_call", "begin_wait", "deliver", "encode_answer", "end_call", "handle", "send", "spawn"]
