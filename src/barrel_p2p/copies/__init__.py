"""The beginning and the end of a *copy*: one node's replica of a map, of a program's CRDT, or of a table of the
library, such as the reminders.

No copy is the master, and any of them may end. So each feature with replicated state needs the same two rules:

1. A new copy has *caught up* when it has merged what the other copies have. Until then, a missing entry is unknown,
   and not absent.
2. A copy ends only after another node has its writes. ``service`` says who hears of it if that fails.

Both wait for the node's join, which ``membership/joining/status.py`` reports. A feature describes its replica with a
``sharing.Copy``, and gives that to ``Copies.open``. ``user_replica.py`` is the shortest example. An open copy gets the
others' entries by itself, in time. A feature that must know when it has them all awaits ``Syncing.catch_up``.

A copy that only some nodes have is listed under its name. One that every member has needs no list, and has an
``Everywhere`` as its name.

=================  ===================================================================================================
``service``        opens and ends the copies of a node. Features begin here.
``holders``        is the table of the nodes that have each copy. ``sharing`` keeps this node's rows.
``sources``        chooses the nodes that a new copy must merge, and ``syncing`` merges them.
``first_copy``     does that for services and groups, whose entries end with their owner, and so need no delivery.
``hand_over``      finds a node that takes the writes of a copy that ends.
``user_replica``   is the public class for a program's own CRDT.
=================  ===================================================================================================
"""
