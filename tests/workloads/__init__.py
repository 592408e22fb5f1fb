"""Clusters as people run them: default options, hard work and no faults. ``make workloads`` prints their counts."""
