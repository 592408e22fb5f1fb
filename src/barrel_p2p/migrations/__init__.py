"""Finds the data that old releases have left in other places, and moves it or keeps using it.

A migration begins when a node starts or a kind is registered. Its mark says that nothing is left to do.
A file here belongs to the layer whose data it reads.

====================  ===========  ==================================================  ===============================
file                  data of      what it does                                        its mark
====================  ===========  ==================================================  ===============================
``former_members``    0.1.0        lists the pins of a seed as its former members      ``members.mark``
``entity_reminders``  0.2.0        moves the reminders of entities into their records  the old place is empty
``postgres_place``    up to 0.3.0  finds tables at asyncpg's reading of a URL          a row of the kind's store mark
====================  ===========  ==================================================  ===============================

Live paths know old data too. The main cases are:

- An entity asks ``entity_reminders`` to move a pending reminder before it runs or cancels that name.
- The PostgreSQL store keeps using the old place if ``postgres_place`` finds tables there.
- Keys and ids of up to 0.3.0 are looked up when they are used. See ``term/former_keys.py``, ``maps/former.py``,
  ``entities/record/former.py`` and ``entities/atomic/host.py``.
- A migration within one file is part of that file's format, as in ``storage/embedded/schema.py``.
"""
