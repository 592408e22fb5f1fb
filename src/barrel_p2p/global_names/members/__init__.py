"""Global names among the members and clients of a cluster, which are not all connected to each other."""
