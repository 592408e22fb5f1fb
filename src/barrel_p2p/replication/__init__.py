"""State that nodes share and that merges without conflict.

A registration shows the way of a write. Other shared tables have another state in place of ``RegistryState``.

    store:   Registry > RegistryService > RegistryState > OwnedMap > MapState > ORMap
    send:    ReplicaDriver > Joiner > Pacer > BroadcastDriver > Plumtree > Channel
    arrive:  BroadcastDriver > ReplicaDriver > Replica > RegistryState.merge
"""
