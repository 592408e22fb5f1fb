"""The orderly stop of a node.

``steps`` has the order of all steps, and their common deadline. Most steps belong to services. These are here:

    running calls:  withdrawal (callers choose other nodes, and the accepted calls finish)
    pools' casts:   pool_casts
    last messages:  last_messages (peers take what is under way, before the connections close)
"""
