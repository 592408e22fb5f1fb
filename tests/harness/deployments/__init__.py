"""Random histories of maps, services, groups, broadcasts and a program's own CRDT, on whole simulated nodes.

A ``history`` is a series of episodes, such as a rolling restart. Meanwhile each node runs the ``program``, which writes
at random, and notes in the ``ledger`` what it has done. After each episode all faults end. The copies are then compared
with each other, with their events, and with the ledger. Only the public API is used.
"""
