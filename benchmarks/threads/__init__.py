"""The gain and the cost of free-threaded Python for a server that computes."""
