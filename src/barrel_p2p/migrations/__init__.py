"""Brings the data of old releases into today's form, so that no live path has to know the old one.

Each migration runs once, when a node starts or a kind is registered. It leaves a mark, and has no timer afterwards.
A file here belongs to the layer whose data it reads.

====================  ===========  ==================================================  ===============================
file                  data of      what it does                                        its mark
====================  ===========  ==================================================  ===============================
``former_members``    0.1.0        lists the pins of a seed as its former members      ``members.mark``
``entity_reminders``  0.2.0        moves the reminders of entities into their records  the old place is empty
``postgres_place``    up to 0.3.0  finds tables at asyncpg's reading of a URL          a row of the kind's store mark
====================  ===========  ==================================================  ===============================

A migration within one file is part of that file's format, as in ``storage/embedded/schema.py``.
"""
