"""Random fleets under a workload that they can serve, and one passing disturbance.

plans   draws a fleet, a workload and a disturbance from a seed
load    makes the requests of a plan; its model finds timeouts that plain queues meet
fleet   runs a plan on simulated nodes
"""
