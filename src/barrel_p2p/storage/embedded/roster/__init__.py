"""The roster: the set of hosts whose majority counts. It is stored on their disks, and changed by Paxos."""
