"""Runs random scripts on two nodes of OTP and on two nodes of this library, and compares what can be observed.

``scripts`` writes a script. ``steps`` takes its steps in Python, and ``erlang/oracle.erl`` in Erlang. ``sides`` starts
the nodes, ``observing`` collects what they did, and ``judging`` tells differences from races.

The code that allows for a deliberate difference has the comment ``ALLOWED``. Each such difference is listed in
"Differences from OTP" of ``docs/erlang/compatibility.md``.
"""
