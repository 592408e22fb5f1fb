"""Members that run the Erlang library: their leases, and the workarounds for that library's faults.

The modules that each concern passes:

    who is alive:    leases
    the overlay:     invitations (keeps them in it), contacts (warns of those that know only Python nodes)
    their channels:  channels (keeps one to each of them), disconnects (makes them drop dead ones)
    their entries:   incarnations (ends them at a restart), entries (lets others forget those of a dead node)

``tasks`` runs a task for each connected Erlang member. ``tests/interop/README.md`` lists the faults.
"""
