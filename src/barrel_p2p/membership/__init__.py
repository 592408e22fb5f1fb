"""Which nodes are alive. That is an opinion, which may be wrong.

The modules that each kind of news passes:

    a heartbeat:      heartbeats (with packing) > node_leases > evidence > table > the watchers of service
    a silent path:    path_checks > evidence > table > relays and repairs (the ways around it)
    a stop:           stop_notices > node_leases
    this node's own:  own_lease
    Erlang members:   erlang/leases > evidence > table
    shared tables:    owned_map > reaper (ends entries with their owner's incarnation)

``peer`` has the record of a node, and ``joining`` finds the cluster at the start. ``erlang`` has what only members that
run the Erlang library need.
"""
